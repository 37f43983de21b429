//! Translates between the paths that Hadoop clients use and real ones: `/.reserved/raw`, and escaped colons.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use doldam_hadoop::{colons, convert, wire};
use doldam_proto::FsError;
use doldam_proto::path::FsPath;

use super::Invocation;
use crate::engine::namespace::view;
use crate::metrics::Method;

/// A request field that may hold paths.
pub(super) trait PathField {
    fn texts(&mut self) -> &mut [String];
}

impl PathField for String {
    fn texts(&mut self) -> &mut [String] {
        std::slice::from_mut(self)
    }
}

impl PathField for Option<String> {
    fn texts(&mut self) -> &mut [String] {
        self.as_mut_slice()
    }
}

impl PathField for Vec<String> {
    fn texts(&mut self) -> &mut [String] {
        self
    }
}

impl Invocation<'_> {
    /// Replaces the paths among `texts` with real paths.
    pub(super) async fn resolve_paths(
        &self,
        method: Method,
        texts: &mut [String],
    ) -> Result<(), FsError> {
        for path in texts {
            if let Some(plain) = convert::strip_raw(path) {
                if !matches!(
                    method,
                    Method::Stat
                        | Method::Locate
                        | Method::List
                        | Method::GetXattrs
                        | Method::GetAcl
                ) {
                    self.require_superuser("make changes under /.reserved/raw")?;
                }
                let plain = plain.to_owned();
                *path = plain;
                self.is_raw.store(true, Ordering::Relaxed);
            }
            if self.is_from_java && colons::may_be_escaped(path) && FsPath::parse(path).is_ok() {
                *path = Box::pin(colons::resolve(path, |path| self.is_taken(path))).await?;
            }
        }
        Ok(())
    }

    /// Returns the real name of the entry of `directory` that was listed as `name`.
    pub(super) async fn real_name(
        &self,
        directory: &FsPath,
        name: &str,
    ) -> Result<String, FsError> {
        if !self.is_from_java {
            return Ok(name.to_owned());
        }
        colons::real_name(directory.as_str(), name, |path| self.is_taken(path)).await
    }

    /// Escapes the names of the `entries` of `directory` that the client could not handle.
    pub(super) async fn escape_names(
        &self,
        directory: &FsPath,
        entries: &mut [wire::FileStatus],
    ) -> Result<(), FsError> {
        for entry in entries {
            if self.is_from_java && entry.name.contains(&b':') {
                let name = String::from_utf8_lossy(&entry.name).into_owned();
                let listed =
                    colons::listed_name(directory.as_str(), &name, |path| self.is_taken(path));
                entry.name = Bytes::from(Box::pin(listed).await?);
            }
        }
        Ok(())
    }

    async fn is_taken(&self, path: String) -> Result<bool, FsError> {
        let Ok(path) = FsPath::parse(&path) else { return Ok(false) };
        self.context.driver.read(|tables| Ok(view::stat_if_exists(tables, &path)?.is_some())).await
    }
}
