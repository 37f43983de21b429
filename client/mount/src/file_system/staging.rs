//! Random writes, which are staged locally and committed as a patch.

use bytes::Bytes;
use doldam_client::Patch;
use rustix::io::Errno;

use super::files::File;
use super::writing::{Content, PIECE};
use super::{FileSystem, Step, failed};
use crate::engine::errno::Outcome;
use crate::engine::inode::Version;
use crate::read::Reader;
use crate::stage::{self, Stage};

impl FileSystem {
    /// Returns the stage, unless another client's change has outdated it.
    pub(super) fn staged<'c>(&self, file: &File, content: &'c Content) -> Option<&'c Stage> {
        content.stage.as_ref().filter(|stage| {
            self.table.lock().get(file.ino).is_ok_and(|inode| inode.stored.version == stage.version)
        })
    }

    /// Returns the stage, and starts an empty one if there is none. The file must have no writer.
    pub(super) async fn stage<'c>(
        &self,
        file: &File,
        content: &'c mut Content,
    ) -> Outcome<&'c mut Stage> {
        assert!(content.writer.is_none(), "a draft is either streamed or staged");
        if self.staged(file, content).is_none() {
            let version = self.table.lock().get(file.ino)?.stored.version;
            let patch = Box::pin(Patch::new(&self.settings.staging_dir, version.size)).await;
            let patch = patch.map_err(stage::failed)?;
            content.stage = Some(Stage::new(version, patch, &self.staged_bytes));
        }
        content.stage.as_mut().ok_or(Errno::IO)
    }

    /// Returns whether the staged bytes of all files then exceed their limit.
    pub(super) async fn stage_write(
        &self,
        file: &File,
        content: &mut Content,
        offset: u64,
        data: &[u8],
    ) -> Outcome<bool> {
        let stage = self.stage(file, content).await?;
        stage.patch.write_at(offset, Bytes::copy_from_slice(data)).await.map_err(stage::failed)?;
        Ok(stage.recount() > self.settings.staging_limit)
    }

    pub(super) async fn stage_length(
        &self,
        file: &File,
        content: &mut Content,
        size: u64,
    ) -> Outcome {
        self.stage(file, content).await?.patch.set_length(size).map_err(stage::failed)
    }

    /// Stages all bytes of the file, so that it needs nothing from the cluster any more.
    pub(super) fn stage_all<'a>(&'a self, file: &'a File, content: &'a mut Content) -> Step<'a> {
        Box::pin(async move {
            let reader = self.reader(file).await?;
            let stage = self.stage(file, content).await?;
            for offset in (0..stage.patch.length()).step_by(PIECE as usize) {
                let length = (stage.patch.length() - offset).min(PIECE);
                let bytes = read_staged(stage, Some(&reader), offset, length).await?;
                stage.patch.write_at(offset, bytes).await.map_err(stage::failed)?;
            }
            stage.recount();
            Ok(())
        })
    }

    /// Commits the staged changes, after which the file has `size` bytes. With `copy_of`, an empty file gets
    /// those bytes from that one.
    pub(super) fn commit_stage<'a>(
        &'a self,
        file: &'a File,
        content: &'a mut Content,
        size: u64,
        copy_of: Option<&'a Reader>,
    ) -> Step<'a> {
        Box::pin(async move {
            self.stage_length(file, content, size).await?;
            let stage = content.stage.as_mut().ok_or(Errno::IO)?;
            let (base, lease) = (self.reader(file).await?, self.take_lease(content.fence.clone()));
            let (source, patch, client) = (base.source(), &stage.patch, &lease);
            let begin = |path| async move { client.begin_patch(path, source, patch).await };
            let write = self.opening(file.ino, |path| Box::pin(begin(path))).await;
            let write = write.inspect_err(|errno| self.return_unused_lease(&lease, *errno))?;
            *file.reader.lock() = None;
            let report = match copy_of {
                Some(other) => write.commit_copy(other.source()).await,
                None => write.commit(&mut stage.patch).await,
            };
            let report = report.map_err(failed)?;
            stage.version = Version::of(&report.status);
            stage.recount();
            content.is_version = report.status.inode != base.status().inode;
            self.committed(file.ino, &report, size, Some(lease))
        })
    }
}

/// Reads `length` bytes of a staged file. `reader` must read its version, unless the stage has all those bytes.
pub(super) async fn read_staged(
    stage: &Stage,
    reader: Option<&Reader>,
    offset: u64,
    length: u64,
) -> Outcome<Bytes> {
    let needed = stage.patch.needs(offset..offset + length);
    let mut old = Bytes::new();
    if !needed.is_empty() {
        let reader = reader.filter(|it| Version::of(it.status()) == stage.version);
        let read = reader.ok_or(Errno::STALE)?.read(offset, (needed.end - offset) as usize).await;
        old = read.map_err(failed)?;
    }
    stage.patch.read(offset..offset + length, old).await.map_err(stage::failed)
}
