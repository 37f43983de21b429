//! `create_empty`: creates an empty file without allocating a block.

use std::sync::Arc;

use doldam_runtime::net::BoxFuture;

use crate::client::{Client, parse};
use crate::engine::write_pipeline::{WriteEvent, WriteStart};
use crate::error::ClientError;
use crate::metadata::FirstBlock;
use crate::write::create::{WriteOptions, check_options};
use crate::write::driver::{BlockProvider, OpenWrite, WriteDriver};
use crate::write::source::BlockSource;
use crate::write::writer::WriteReport;

impl Client {
    /// Creates an empty file at `path`. This takes two namenode round trips and needs no datanode.
    ///
    /// If the future is dropped, the file may or may not have been created. If it was not, the path may stay reserved,
    /// as with [`CreateOptions::open`](crate::CreateOptions::open).
    ///
    /// # Errors
    /// Fails if an option is out of range or the namenode refuses, for example because the path exists, its parent does
    /// not, or another client is writing it.
    pub async fn create_empty(
        &self,
        path: impl AsRef<str>,
        options: WriteOptions,
    ) -> Result<WriteReport, ClientError> {
        let path = parse(path.as_ref())?;
        check_options(&options)?;
        let (write, first) =
            OpenWrite::create(self.inner(), path, &options, FirstBlock::Later).await?;
        WriteDriver::new(write, WriteStart::New { first }, None, Arc::new(Nothing), 1, None)
            .run()
            .await
    }
}

/// A block provider without any data.
struct Nothing;

impl BlockProvider for Nothing {
    fn poll_events(&self) -> Result<Vec<WriteEvent>, ClientError> {
        Ok(vec![WriteEvent::Ended { length: 0 }])
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    fn block(&self, _index: u32) -> Option<BlockSource> {
        None
    }

    fn release(&self, _index: u32) {}

    fn check(&self) -> Result<(), ClientError> {
        Ok(())
    }
}
