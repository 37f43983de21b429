//! Writes while only one datanode is online.

use std::time::Duration;

use doldam_client::{ClientError, CopyOptions};
use tokio::time::sleep;

use super::{DIRECTORY, Trial};
use crate::invariant::survival::{Survey, listing};
use crate::simulation::Violation;
use crate::simulation::convergence::retry;
use crate::simulation::settings::pick;

/// The invariant that one datanode alone acknowledges no write to a file that asks for more replicas.
pub const MINIMUM: &str = "writes reach two replicas";

impl Trial<'_> {
    /// Stops all datanodes but one that has the blocks of a closed and of an open file, and tries each kind of write.
    /// The end of the outage checks that the closed file is unchanged.
    pub(super) async fn leave_one(&mut self) -> Result<(), Violation> {
        let client = self.client;
        let everywhere = self.conditions.online.len() as u32;
        let [closed, open, new] =
            ["closed", "growing", "new"].map(|name| format!("{DIRECTORY}/{name}"));
        self.write_file("closed", everywhere).await?;
        let start = async || {
            let mut writer =
                client.create(&open).overwrite(true).replication(everywhere).open().await?;
            writer.write_chunk(b"flushed").await?;
            writer.flush().await.map(|()| writer)
        };
        let mut writer = retry(start).await?;
        let file = retry(async || listing::file(client, &closed).await).await?;
        let survey = Survey::new(self.world, &[file])?;
        let survivor = self.any_of(&survey.files[0].blocks[0].holders);
        self.stop(&(&self.conditions.online - &[survivor].into()), self.one_in(2));
        // The namenode may take the others for live, suspect or dead.
        sleep(Duration::from_secs(pick(&self.chance, &[0, 5, 60]))).await;
        self.may_fail_over(2).await;

        let flush = async {
            writer.write_chunk(b"more").await?;
            writer.flush().await
        };
        refused("a flush", flush.await)?;
        refused(
            "an overwrite",
            client.create(&closed).overwrite(true).replication(2).write(b"new").await,
        )?;
        refused("a copy", client.copy(&closed, &new, CopyOptions::default()).await)?;
        refused("a truncation", client.truncate(&closed, 1).await)?;
        let append = async {
            let mut writer = client.append(&closed).open().await?;
            writer.write_chunk(b"more").await?;
            writer.close().await
        };
        refused("an append", append.await)?;
        self.write_file("single", 1).await.map(drop)
    }
}

fn refused<T>(write: &str, result: Result<T, ClientError>) -> Result<(), Violation> {
    result.map_or(Ok(()), |_| Err(Violation::new(MINIMUM, format!("{write} was acknowledged"))))
}
