//! Has a file converted to erasure coding in the middle of an outage.

use std::time::Duration;

use doldam_client::{ErasureOptions, Scheme};
use tokio::time::sleep;

use super::Trial;
use crate::invariant::reports_are_true::{MISPLACED, check_converted};
use crate::simulation::Violation;
use crate::simulation::convergence::retry;
use crate::simulation::oracle::content::{ContentId, bytes_of};

const DIRECTORY: &str = "/outage/cold";
const PATH: &str = "/outage/cold/f";
const BLOCK_BYTES: u64 = 64 << 10;
/// The time in which the cluster converts the file, if it can.
const CONVERSION: Duration = Duration::from_secs(3);

impl Trial<'_> {
    async fn set_cold_policy(&self, scheme: Scheme) -> Result<(), Violation> {
        let options = ErasureOptions::default().after(Duration::ZERO);
        retry(async || self.client.set_erasure_policy(DIRECTORY, scheme, options).await).await
    }

    /// Writes the file, which stays replicated for now.
    pub(super) async fn write_cold_file(&self) -> Result<(), Violation> {
        let bytes = bytes_of(ContentId(1 << 61), 5 * BLOCK_BYTES + 30_000);
        self.world.contents.borrow_mut().knows(&bytes, BLOCK_BYTES);
        retry(async || self.client.mkdir(DIRECTORY, true).await).await?;
        self.set_cold_policy(Scheme::Replicated).await?;
        retry(async || self.client.write(PATH, &bytes).await).await?;
        self.written.borrow_mut().push((PATH.to_owned(), bytes));
        Ok(())
    }

    /// Gives the file a policy, and checks where its stripes are, if it gets any. Returns whether the run has the file.
    pub(super) async fn convert_cold_file(&self) -> Result<bool, Violation> {
        if !self.world.settings.is_mixed {
            return Ok(false);
        }
        self.set_cold_policy(Scheme::Rs22).await?;
        sleep(CONVERSION).await;
        let survey = self.settle().await?;
        let checked =
            check_converted(&self.world.settings.topology, &survey, PATH, &self.conditions);
        checked.map(|()| true).map_err(|what| Violation::new(MISPLACED, what))
    }
}
