//! `COPY`: copies a file or a directory tree within the cluster, for example out of a snapshot.
//!
//! A copy never replaces anything. It keeps all attributes, as far as the server's user may set them. Each file appears
//! atomically, but a tree does not: its directories stay private to the server's user until their contents are
//! complete.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use doldam_client::{Client, ClientError, CopyOptions, FileStatus, FsPath, Permissions, Preserve};
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};

use super::change::{create_parents, without_overwrite};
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
    let parents = create_parents(&client, &from, &to, options.parents).await?;
    let mut copier =
        Copier { client, copied: Copied { path: to.to_string(), ..Copied::default() } };
    let copied = copier.tree(&source, &from, &to).await;
    let finished = parents.finish(&copier.client).await;
    match copied.and(finished).map(|count| copier.copied.ownership_not_kept += count) {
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
        if source.is_link() {
            let target = self.client.read_link(from).await?;
            self.client.symlink(target, to).await?;
        } else {
            self.client.copy(from, to, CopyOptions::default()).await?;
        }
        self.copied.files += 1;
        self.keep_attributes(source, from, to).await
    }

    async fn keep_attributes(
        &mut self,
        source: &FileStatus,
        from: &str,
        path: &str,
    ) -> Result<(), ClientError> {
        let preserve = if parse_path(from).is_ok_and(|it| it.has_snapshot()) {
            Preserve::RESTORE
        } else {
            Preserve::COPY
        };
        let is_kept = self.client.copy_attributes(from, source, path, preserve).await?;
        self.copied.ownership_not_kept += u64::from(!is_kept);
        Ok(())
    }
}
