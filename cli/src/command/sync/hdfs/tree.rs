//! Reads the entries and content of an HDFS source, and reports the metadata that its copies lack.

use std::rc::Rc;

use doldam_client::{Client, ClientError, FileDigest, FsPath, WriteOptions, WriteReport};

use super::content::{Reader, Uploader};
use super::omissions::{Metadata, Omissions};
use super::source::Source;
use super::walk::{HdfsSide, Inspector};
use crate::command::put::write_options;
use crate::command::sync::SyncArgs;
use crate::command::sync::change::Entry;
use crate::config::Settings;
use crate::error::CommandError;
use crate::output::progress::Advance;
use crate::session::Session;
use crate::transfer::preserve::portable;
use crate::transfer::resume::LeaseWait;

/// A directory in HDFS, as the source of a sync.
pub(in crate::command::sync) struct HdfsTree {
    inspector: Rc<Inspector>,
    uploader: Uploader,
    pub(in crate::command::sync) omissions: Omissions,
}

impl HdfsTree {
    /// Checks that `source` is a directory, and reports any of its own metadata that will not be copied to `target`.
    pub(in crate::command::sync) async fn open(
        session: &Session,
        settings: &Settings,
        client: &Client,
        source: Source,
        target: FsPath,
        args: &SyncArgs,
    ) -> Result<Self, CommandError> {
        // A new copy has private permissions until its owner and group are set.
        let permissions = Some(portable(0o600, false));
        let options = WriteOptions { overwrite: true, permissions, ..write_options(settings) };
        let lease_wait = LeaseWait::new(&session.messages, &session.seams);
        let tree = Self {
            inspector: Rc::new(Inspector { source, target, ignored: args.ignore.clone() }),
            uploader: Uploader { client: client.clone(), options, lease_wait },
            omissions: Omissions::new(&session.messages),
        };
        tree.admit(&tree.directory("").await?)?;
        Ok(tree)
    }

    /// Starts a walk of the source.
    pub(in crate::command::sync) fn walk(&self) -> HdfsSide {
        HdfsSide::new(Rc::clone(&self.inspector))
    }

    /// Checks that an entry that passed the filter can be copied. Also reports any of its metadata that cannot be
    /// preserved, even if the copy is up to date.
    ///
    /// # Errors
    /// Fails if the entry cannot be copied, for example because it is a symbolic link or is open for writing.
    pub(in crate::command::sync) fn admit(&self, entry: &Entry) -> Result<(), CommandError> {
        let Some(origin) = &entry.origin else { return Ok(()) };
        let uri = || self.inspector.source.uri(&entry.relative);
        if let Some(obstacle) = &origin.inode.obstacle {
            return Err(obstacle.error(&uri()));
        }
        for (metadata, why) in &origin.omissions {
            self.omissions.report(*metadata, &uri(), why);
        }
        Ok(())
    }

    /// Reports that the copy of `entry` lacks its owner or group because of `refusal`.
    pub(in crate::command::sync) fn report_ownership(&self, entry: &Entry, refusal: &ClientError) {
        let uri = self.inspector.source.uri(&entry.relative);
        self.omissions.report(Metadata::Owners, &uri, &refusal.to_string());
    }

    pub(in crate::command::sync) async fn directory(
        &self,
        relative: &str,
    ) -> Result<Entry, CommandError> {
        self.inspector.directory(relative).await
    }

    pub(in crate::command::sync) async fn digest(
        &self,
        file: &Entry,
    ) -> Result<FileDigest, CommandError> {
        self.reader(file)?.digest().await
    }

    /// Copies the content of `file` to `path`. Also returns the number of bytes that an earlier run had copied.
    pub(in crate::command::sync) async fn upload(
        &self,
        file: &Entry,
        path: &FsPath,
        advance: Advance,
    ) -> Result<(WriteReport, u64), CommandError> {
        self.uploader.upload(self.reader(file)?, path, advance).await
    }

    fn reader<'a>(&'a self, source: &'a Entry) -> Result<Reader<'a>, CommandError> {
        let cluster = &self.inspector.source;
        let origin = source.origin.as_ref().ok_or_else(|| cluster.changed(&source.relative))?;
        Ok(Reader::new(cluster, &source.relative, &origin.inode))
    }
}
