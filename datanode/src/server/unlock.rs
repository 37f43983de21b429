//! Unlocks the encrypted data directories at start-up, and waits if no key does.
//!
//! If the machine key is lost or another one, the datanode asks the leader for its recovery keys. Its own private key
//! is locked too, so it enrolls again with a join token. No file changes until the directories are unlocked.

use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::Seams;
use doldam_runtime::access::Mode;
use doldam_runtime::encryption::{KeyFile, MachineKey};
use doldam_runtime::tasks::with_causes;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use super::{DatanodeError, in_thread};
use crate::blocks::disk_keys::{DiskKeys, NEEDS_SECURITY};
use crate::blocks::opening::Opened;
use crate::blocks::volume::{DirectoryError, Volume};
use crate::config::{BadSetting, DatanodeConfig};
use crate::node::security::Security;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const REPAIR: &str = "correct that. If the key is lost, name a new file in `disk_key_file`, remove any \
                      `disk_key_command`, and restart the datanode with a new join token";
const ADVICE: &str = "restore that key, or restart the datanode with a new join token, or with --recovery-key and the \
                      saved cluster.key or a backup";

/// The start of a datanode between opening its directories and using them.
pub(super) struct Unlocker<'a> {
    pub(super) config: &'a DatanodeConfig,
    pub(super) seams: &'a Seams,
    pub(super) keys: &'a Arc<DiskKeys>,
    pub(super) opened: &'a Opened,
    pub(super) address: &'a str,
}

/// Directories that are still locked, each with the reason.
type Locked = Vec<(Arc<Volume>, String)>;

impl Unlocker<'_> {
    /// Returns once every directory is plain, unlocked or failed, and new ones can get their keys. If the datanode had
    /// to ask the leader, the result has the identity with which it did.
    pub(super) async fn run(
        &self,
        stopping: CancellationToken,
    ) -> Result<Option<Security>, DatanodeError> {
        let mut security = None;
        let mut logged = String::new();
        let is_encrypted = self.opened.volumes.iter().any(|it| it.encryption.is_encrypted());
        while is_encrypted || self.keys.machine().is_some() {
            let Err(why) = self.attempt(&mut security).await? else { break };
            if why != logged {
                error!(cause = why, "waiting for a key");
                logged = why;
            }
            if stopping.run_until_cancelled(sleep(RETRY_INTERVAL)).await.is_none() {
                return Err(DatanodeError::Locked(logged));
            }
        }
        Ok(security.filter(|security| security.identity.certificate().is_some()))
    }

    /// The inner error is the reason to wait.
    async fn attempt(
        &self,
        security: &mut Option<Security>,
    ) -> Result<Result<(), String>, DatanodeError> {
        let locked = self.unlock_all().await?;
        if let Some((volume, why)) = locked.first() {
            let problem = format!("cannot unlock {}: {why}", volume.layout().root().display());
            // A key that is only damaged or out of reach must not cost the datanode its identity.
            if self.keys.machine().is_none() || self.with_machine(MachineKey::check).await?.is_err()
            {
                return Ok(Err(format!("{problem}; {REPAIR}")));
            }
            let problem = format!("{problem}; {ADVICE}");
            let security = match security {
                Some(security) => security,
                None => security.insert(self.security()?),
            };
            if let Err(why) = self.fetch_recovery_keys(security, &locked).await {
                return Ok(Err(format!("{problem}. The namenode has not unlocked it: {why}")));
            }
            let still_locked = self.unlock_all().await?;
            if self.formatted().all(|volume| volume.has_failed() || volume.encryption.is_locked()) {
                return Ok(Err(format!("{problem}. No recovery key of the namenode fits")));
            }
            warn!(cause = why, "asked the namenode for the recovery keys");
            for (volume, why) in still_locked {
                volume.give_up(&DirectoryError::Locked(why));
            }
        }
        let volumes = || self.opened.volumes.iter().filter(|volume| !volume.has_failed());
        let has_blank = volumes().any(|volume| volume.encryption.is_blank());
        if has_blank
            && self.keys.machine().is_some()
            && security.is_none()
            && self.security()?.mode() == Mode::Open
        {
            return Err(
                BadSetting { setting: "disk_key_file", why: NEEDS_SECURITY.to_owned() }.into()
            );
        }
        // A key that is still missing is reported later, unless a new directory needs it.
        let prepared = self.with_machine(MachineKey::prepare).await?;
        Ok(prepared.or_else(|why| if has_blank { Err(why) } else { Ok(()) }))
    }

    fn formatted(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.opened.volumes.iter().filter(|volume| !volume.encryption.is_blank())
    }

    fn security(&self) -> Result<Security, DatanodeError> {
        Security::open(self.config, self.seams, self.formatted()).map_err(DatanodeError::Identity)
    }

    async fn unlock_all(&self) -> Result<Locked, DatanodeError> {
        let (keys, volumes) = (Arc::clone(self.keys), self.opened.volumes.clone());
        let failure =
            move |volume: Arc<Volume>| keys.unlock(&volume).err().map(|why| (volume, why));
        in_thread(move || volumes.into_iter().filter_map(failure).collect()).await
    }

    async fn with_machine<E: ToString + 'static>(
        &self,
        work: fn(&MachineKey) -> Result<(), E>,
    ) -> Result<Result<(), String>, DatanodeError> {
        let machine = self.keys.machine().cloned();
        in_thread(move || machine.as_ref().map_or(Ok(()), work).map_err(|it| it.to_string())).await
    }

    async fn fetch_recovery_keys(
        &self,
        security: &Security,
        locked: &Locked,
    ) -> Result<(), String> {
        let node = self.opened.identity.node;
        let mut enrollment = security.enrollment(self.config, self.seams, node, self.address);
        enrollment.disk_keys = Some(self.keys.report(node, self.opened.volumes.iter()));
        if security.identity.certificate().is_none() {
            let token = security.tokens.current().await.ok_or("the datanode has no join token")?;
            let mut files = locked.iter().filter_map(|(volume, _)| volume.encryption.key_file());
            let file = files.find(KeyFile::is_recoverable).ok_or("it has no recovery key")?;
            enrollment.readmission.locked = Some(file.message().clone());
            enrollment.readmission.unless_revoked = security.tokens.is_watched();
            enrollment.refresh(Some(&token)).await.map_err(|it| with_causes(&it))?;
        }
        let grant = enrollment.refresh_from(&security.tokens, self.opened.identity.cluster).await;
        let grant = grant.map_err(|it| with_causes(&it))?.disk_keys;
        self.keys.accept(grant.ok_or("it has sent no recovery keys")?);
        Ok(())
    }
}
