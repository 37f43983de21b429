//! What a server does on SIGHUP: it reopens its log, and applies the settings that can change while it runs.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use doldam_datanode::DatanodeHandle;
use doldam_namenode::NamenodeHandle;
use doldam_runtime::tasks::run_blocking;
use tokio::time::timeout;

use super::keytab::KeytabArgs;
use super::settings::{differences, expand};
use crate::config::ConfigFile;
use crate::session::Session;

const STDERR: &str = "/proc/self/fd/2";
const KEYTAB_TIMEOUT: Duration = Duration::from_secs(10);
/// The settings of a namenode that need no restart.
const RELOADED: [&str; 5] =
    ["permissions", "superusers", "groups", "kerberos_keytab", "kerberos_principal"];

/// The servers of this process.
pub(crate) enum Servers {
    Namenode(NamenodeHandle, KeytabArgs),
    /// A datanode, and its data directories if they come from the configuration file.
    Datanode(DatanodeHandle, Option<Vec<PathBuf>>),
    Local(Vec<NamenodeHandle>, KeytabArgs),
    S3,
    Web,
}

/// Returns the file that standard error is redirected to, if any.
pub(crate) fn log_file() -> Option<PathBuf> {
    fs::read_link(STDERR).ok().filter(|path| path.is_absolute() && path.is_file())
}

/// Continues the log at `path` if the file was moved or deleted.
fn reopen(path: &Path) -> io::Result<()> {
    let old = fs::metadata(STDERR)?;
    if fs::metadata(path).is_ok_and(|new| (new.dev(), new.ino()) == (old.dev(), old.ino())) {
        return Ok(());
    }
    let file = File::options().append(true).create(true).mode(old.mode() & 0o777).open(path)?;
    Ok(rustix::stdio::dup2_stderr(file)?)
}

/// Reopens the `log`, if there is one, and warns about a failure.
pub(crate) fn reopen_log(session: &Session, log: Option<&Path>) {
    if let Some(log) = log
        && let Err(cause) = reopen(log)
    {
        session.messages.warn(&format!("cannot reopen {}: {cause}", log.display()));
    }
}

impl Servers {
    /// Handles one SIGHUP. A failure is logged, and the server keeps running.
    pub(super) async fn reload(&mut self, session: &Session, log: Option<&Path>) {
        let messages = &session.messages;
        reopen_log(session, log);
        match self.apply(session).await {
            Ok(left) if left.is_empty() => messages.note("reloaded the configuration"),
            Ok(left) => messages.warn(&format!(
                "reloaded the configuration; these changes need a restart: {}",
                left.join(", ")
            )),
            Err(why) => messages.warn(&format!("cannot reload the configuration: {why}")),
        }
    }

    /// Returns the changed settings that were not applied.
    async fn apply(&mut self, session: &Session) -> Result<Vec<String>, String> {
        let path = session.global.config.as_deref();
        if let Some(path) = path.filter(|path| path.exists() && !path.is_file()) {
            return Err(format!("{} is not a regular file", path.display()));
        }
        let (old, new) = (&session.file, ConfigFile::load(path).map_err(|error| error.one_line())?);
        let mut of_namenode = differences(&old.namenode, &new.namenode);
        of_namenode.retain(|name| !RELOADED.contains(&name.as_str()));
        let mut of_datanode = differences(&old.datanode, &new.datanode);
        let of_client = Vec::from_iter((old.client != new.client).then(|| "[client]".to_owned()));
        match self {
            Self::Namenode(namenode, keytab) => {
                reload_namenodes(std::slice::from_ref(namenode), keytab, &new)
                    .await
                    .map(|()| of_namenode)
            }
            Self::Local(namenodes, keytab) => reload_namenodes(namenodes, keytab, &new)
                .await
                .map(|()| [of_namenode, of_datanode].concat()),
            Self::Datanode(datanode, Some(dirs)) => {
                of_datanode.retain(|name| name != "dirs");
                change_dirs(datanode, dirs, new.datanode.dirs.clone()).await.map(|()| of_datanode)
            }
            Self::Datanode(_, None) if old.datanode.dirs != new.datanode.dirs => {
                Err("--dir or DOLDAM_DATANODE_DIRS overrides `dirs`; use `doldam admin disk`"
                    .to_owned())
            }
            Self::Datanode(_, None) => Ok(of_datanode),
            Self::S3 => Ok([of_client, differences(&old.s3, &new.s3)].concat()),
            Self::Web => Ok([of_client, differences(&old.web, &new.web)].concat()),
        }
    }
}

/// Reloads the users and the keytab. A mistake in one does not hold back the other.
async fn reload_namenodes(
    namenodes: &[NamenodeHandle],
    keytab: &KeytabArgs,
    file: &ConfigFile,
) -> Result<(), String> {
    let users = namenodes.iter().try_for_each(|it| it.reload_users(&file.namenode));
    let mut config = file.namenode.clone();
    keytab.apply(&mut config).map_err(|error| error.one_line())?;
    let handles = namenodes.to_vec();
    let reading = run_blocking(move || handles.iter().try_for_each(|it| it.reload_keytab(&config)));
    let keys = timeout(KEYTAB_TIMEOUT, reading)
        .await
        .map_err(|_| "reading the keytab timed out; the earlier keys stay in use meanwhile")?
        .map_err(|cause| cause.to_string())?;
    users.and(keys).map_err(|bad| bad.to_string())
}

/// Adds the new directories, and then drains those that are no longer `wanted`.
async fn change_dirs(
    datanode: &DatanodeHandle,
    current: &mut Vec<PathBuf>,
    mut wanted: Vec<PathBuf>,
) -> Result<(), String> {
    expand("dirs", &mut wanted).map_err(|error| error.one_line())?;
    if wanted.is_empty() {
        return Err("`dirs` names no data directory".to_owned());
    }
    for dir in current.iter_mut().chain(&mut wanted) {
        *dir = std::path::absolute(&*dir).map_err(|cause| cause.to_string())?;
    }
    for dir in &wanted {
        if !current.contains(dir) {
            datanode
                .add_directory(dir.clone())
                .await
                .map_err(|why| format!("cannot add {}: {why}", dir.display()))?;
            current.push(dir.clone());
        }
    }
    // A directory that cannot be drained, such as a failed one, must not keep the others in service.
    let mut failures = Vec::new();
    for dir in current.clone().into_iter().filter(|dir| !wanted.contains(dir)) {
        match datanode.drain_directory(dir.clone()).await {
            Ok(()) => current.retain(|it| *it != dir),
            Err(why) => failures.push(format!("cannot drain {}: {why}", dir.display())),
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
}
