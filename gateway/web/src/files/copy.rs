//! `COPY`: copies a file or a directory tree within the cluster, for example out of a snapshot.
//!
//! A copy never replaces anything. It keeps permissions and modification times, and owners and groups as far as the
//! server's user may set them. Each file appears atomically, but a tree does not: its directories stay private to the
//! server's user until their contents are complete.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use doldam_client::{
    AclChange, Client, ClientError, CopyOptions, ErrorKind, FileStatus, FsPath, Permissions,
};
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};

use super::change::without_overwrite;
use super::{Target, parse_path};
use crate::admission::TURN_TIMEOUT;
use crate::error::{HttpError, bad_request};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Options {
    to: String,
    #[serde(default)]
    recursive: bool,
    #[serde(default)]
    parents: bool,
}

/// The result of a copy.
#[derive(Debug, Default, Serialize)]
struct Copied {
    path: String,
    files: u64,
    directories: u64,
    /// The number of copied entries whose owner or group differs from the source's, because the user may not set it.
    ownership_not_kept: u64,
}

/// Responds to `COPY`.
pub(super) async fn answer(target: &Target<'_>) -> Result<Response, HttpError> {
    let options: Options = target.options()?;
    let (from, to) = (parse_path(&target.path)?, parse_path(&options.to)?);
    let client = target.client().await?;
    let source = target.check_source().await?;
    if source.is_dir() && !options.recursive {
        let error = format!("{from}: is a directory");
        let next_step = "add ?recursive=true to copy it with its contents";
        return Err(HttpError::new(StatusCode::CONFLICT, error, next_step));
    }
    if source.is_dir() && to.starts_with(&from) && to != from {
        let error = bad_request(format!("cannot copy {from} into itself"));
        return Err(error.with_next_step("choose a destination outside that directory"));
    }
    let _turn = target.web.job(target.parts, TURN_TIMEOUT).await?;
    let _transfer = target.web.start_transfer(target.parts);
    if let Some(parent) = to.parent().filter(|_| options.parents) {
        client.mkdir(&parent, true).await.map_err(without_overwrite)?;
    }
    let mut copier =
        Copier { client, copied: Copied { path: to.to_string(), ..Copied::default() } };
    match copier.tree(&source, &from, &to).await {
        Ok(()) => Ok((StatusCode::CREATED, Json(copier.copied)).into_response()),
        Err(error) if copier.copied.files + copier.copied.directories == 0 => {
            Err(without_overwrite(error).for_new())
        }
        Err(error) => {
            let mut error = HttpError::from(error);
            error.error += &format!("; the copy at {to} is incomplete");
            Err(error.with_next_step("fix the cause, delete the incomplete copy, and try again"))
        }
    }
}

struct Copier {
    client: Client,
    copied: Copied,
}

impl Copier {
    async fn tree(
        &mut self,
        root: &FileStatus,
        from: &FsPath,
        to: &FsPath,
    ) -> Result<(), ClientError> {
        if !root.is_dir() {
            return self.file(root, from.as_str(), to.as_str()).await;
        }
        self.private_directory(to.as_str()).await?;
        // The directories whose contents are being copied, outermost first.
        let mut open =
            vec![(FileStatus { path: from.to_string(), ..root.clone() }, to.to_string())];
        let mut walk = self.client.walk(from);
        while let Some(source) = walk.try_next().await? {
            while open.len() > walk.depth()
                && let Some((finished, path)) = open.pop()
            {
                self.keep_attributes(&finished, &finished.path, &path).await?;
            }
            let parent = open.last().map_or(to.as_str(), |(_, path)| path.as_str());
            let path = format!("{parent}/{}", source.path.rsplit('/').next().unwrap_or_default());
            if source.is_dir() {
                self.private_directory(&path).await?;
                open.push((source, path));
            } else {
                self.file(&source, &source.path, &path).await?;
            }
        }
        while let Some((finished, path)) = open.pop() {
            self.keep_attributes(&finished, &finished.path, &path).await?;
        }
        Ok(())
    }

    async fn private_directory(&mut self, path: &str) -> Result<(), ClientError> {
        self.client.mkdir(path, false).await?;
        self.copied.directories += 1;
        self.client.set_permissions(path, Permissions::PRIVATE).await
    }

    async fn file(&mut self, source: &FileStatus, from: &str, to: &str) -> Result<(), ClientError> {
        self.client.copy(from, to, CopyOptions::default()).await?;
        self.copied.files += 1;
        self.keep_attributes(source, from, to).await
    }

    async fn keep_attributes(
        &mut self,
        source: &FileStatus,
        from: &str,
        path: &str,
    ) -> Result<(), ClientError> {
        let copy = self.client.stat(path).await?;
        let differs = |wanted: &str, actual: &str| !wanted.is_empty() && wanted != actual;
        let has_group = !differs(&source.group, &copy.group)
            || is_allowed(self.client.set_owner(path, None, Some(&source.group)).await)?;
        let acl = self.client.acl_of(from, source).await?;
        let acl = if has_group { acl } else { acl.for_another_group() };
        self.client.set_modified(path, source.modified_ms).await?;
        if source.permissions.has_acl() || copy.permissions.has_acl() {
            self.client.change_acl(path, &AclChange::Replace(acl.entries().to_vec())).await?;
        }
        let permissions = Permissions::new(source.permissions.bits() & !0o777 | acl.mode_bits());
        self.client.set_permissions(path, permissions.unwrap_or(Permissions::PRIVATE)).await?;
        let has_owner = !differs(&source.owner, &copy.owner)
            || is_allowed(self.client.set_owner(path, Some(&source.owner), None).await)?;
        self.copied.ownership_not_kept += u64::from(!(has_owner && has_group));
        Ok(())
    }
}

/// Returns whether a change succeeded. A permission error yields `false`, and any other error is propagated.
fn is_allowed(result: Result<(), ClientError>) -> Result<bool, ClientError> {
    match result {
        Err(error) if error.kind() == ErrorKind::Denied => Ok(false),
        other => other.map(|()| true),
    }
}
