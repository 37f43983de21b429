//! Obtains and renews the certificate of `doldam web` on a secured cluster. The certificate lets the server use HTTPS,
//! but grants no access to files.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use doldam_client::security::{JoinToken, ServerRole};
use doldam_runtime::disk::create_dir_durably;
use doldam_runtime::security::{EnrollError, Enrollment, Identity, ServerDescription};
use doldam_runtime::tasks::{BackgroundTasks, with_causes};
use tracing::warn;

use super::not_started;
use crate::error::CommandError;
use crate::session::Session;

const NAME: &str = "the web server";
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// Loads the gateway's identity from `dir`, and enrolls with the join `token` if necessary. If there is no certificate
/// yet, waits for the leading namenode to issue one. The certificate is then renewed until `tasks` stop. The gateway
/// stops if the cluster revokes it.
///
/// # Errors
/// Fails if `dir` cannot be used, or the cluster refuses this server.
pub(crate) async fn enroll(
    session: &Session,
    dir: &Path,
    token: Option<JoinToken>,
    (address, names): (&str, &[String]),
    tasks: &BackgroundTasks,
) -> Result<Arc<Identity>, CommandError> {
    let (disk, net) = (&session.seams.disk, &session.seams.net);
    let lock = create_dir_durably(disk.as_ref(), dir).and_then(|()| disk.lock_dir(dir));
    let lock = lock.map_err(|error| not_started(NAME, error))?;
    let identity = Identity::open(Arc::clone(disk), &[dir.to_owned()]);
    let identity = Arc::new(identity.map_err(|error| not_started(NAME, error))?);
    if identity.certificate().is_none() && token.is_none() {
        return Err(CommandError::request(
            format!("{} has no certificate, and no join token was given", dir.display()),
            "create one with `doldam admin join-token --role gateway`, and pass it in DOLDAM_JOIN_TOKEN",
        ));
    }
    let namenodes = &session.settings.namenodes;
    let host_names = ServerDescription::https_names(net.as_ref(), address, &[], names).await;
    let (role, address) = (ServerRole::Gateway, address.to_owned());
    let server = ServerDescription { role, address, host_names, ..ServerDescription::default() };
    let enrollment = Enrollment::new(Arc::clone(&identity), Arc::clone(net), server, namenodes);

    let mut renewal = Renewal { enrollment, token, is_failing: false };
    loop {
        renewal.refresh().await.map_err(|error| not_started(NAME, error))?;
        if identity.certificate().is_some() {
            break;
        }
        tokio::time::sleep(SYNC_INTERVAL).await;
    }
    let stopping = tasks.stopping();
    tasks.spawn_critical("certificate renewal", async move {
        let _lock = lock;
        while stopping.run_until_cancelled(tokio::time::sleep(SYNC_INTERVAL)).await.is_some() {
            renewal.refresh().await?;
        }
        Ok::<_, EnrollError>(())
    });
    Ok(identity)
}

struct Renewal {
    enrollment: Enrollment,
    token: Option<JoinToken>,
    /// Whether the last renewal attempt failed. Only the first failure in a series is logged.
    is_failing: bool,
}

impl Renewal {
    /// Obtains or renews the certificate if necessary. Fails only if the cluster refuses; transient errors are logged.
    async fn refresh(&mut self) -> Result<(), EnrollError> {
        let result = self.enrollment.refresh(self.token.as_ref()).await;
        match (std::mem::replace(&mut self.is_failing, result.is_err()), result) {
            (_, Err(refusal @ EnrollError::Refused(_))) => return Err(refusal),
            (false, Err(error)) => {
                warn!(cause = %with_causes(&error), "cannot update the certificate; retrying");
            }
            _ => {}
        }
        Ok(())
    }
}
