//! `admin restore --from`: lists and downloads the backups on the datanodes.

use std::fmt;
use std::path::{Path, PathBuf};

use doldam_namenode::backup::{DOWNLOAD_NAME, prepare_target, recovery_keys};
use doldam_namenode::datanode_backups::{
    Catalog, CatalogError, DirectoryKeys, FoundBackup, Source,
};
use doldam_runtime::backups::{Shelf, stem};
use doldam_runtime::encryption::{KeyFile, MachineKey, RecoveryKeys};
use doldam_runtime::tasks::with_causes;
use serde::Serialize;
use tempfile::TempPath;

use crate::args::parse_address_or_host;
use crate::command::admin::backup::backup_error;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::size::human_bytes;
use crate::output::time::utc;
use crate::session::Session;

pub(crate) const DATANODE_PORT: u16 = 8030;
const LIST: &str = "`doldam admin restore --list`";
const SOURCES_STEP: &str = "name running datanodes of the cluster, or their data directories";

/// Which backup on the datanodes to use.
#[derive(Debug, clap::Args)]
pub(super) struct DatanodeArgs {
    /// Restore the newest backup on the datanodes. Name one as HOST[:PORT], or by a data directory or its parent.
    /// Repeat the option, or separate several with commas.
    ///
    /// Each datanode knows which others hold backups. On a secured cluster, a running datanode needs --cluster-key.
    #[arg(long, value_name = "DATANODE", value_delimiter = ',')]
    from: Vec<String>,

    /// List the backups on the datanodes, and restore nothing.
    #[arg(long, requires = "from", conflicts_with = "number")]
    pub(super) list: bool,

    /// Restore the backup with this number instead of the newest.
    #[arg(long, value_name = "NUMBER", requires = "from")]
    number: Option<u64>,
}

/// The keys that reach the backups. The datanode's settings may name a machine key too.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct Keys {
    /// Use this saved copy of a secured cluster's `security/cluster.key`, and install it in DIR.
    #[arg(long, value_name = "FILE")]
    pub(crate) cluster_key: Option<PathBuf>,

    /// Without --cluster-key, unlock encrypted data directories with this machine key [default: the datanode's].
    #[arg(long, value_name = "FILE")]
    pub(crate) disk_key_file: Option<PathBuf>,

    /// If both keys are lost, unlock them with this earlier backup file.
    #[arg(long, value_name = "FILE")]
    pub(crate) recovery_key: Option<PathBuf>,
}

/// A backup on the datanodes.
#[derive(Debug, Serialize)]
struct DatanodeBackupRecord {
    /// The backup's number. The newest backup has the highest.
    number: u64,
    /// When it was taken, in milliseconds since the Unix epoch.
    created_ms: u64,
    /// The last journal record that it contains.
    journal_index: u64,
    /// Size of the backup in bytes.
    bytes: u64,
    /// The datanodes and directories in which it was found.
    copies: Vec<String>,
}

impl fmt::Display for DatanodeBackupRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let copies = if self.copies.is_empty() {
            "no copy found".to_owned()
        } else {
            self.copies.join(", ")
        };
        let size = human_bytes(self.bytes);
        write!(formatter, "{:>6}  {}  {size:>10}  {copies}", self.number, utc(self.created_ms))
    }
}

/// Prints the backups, the newest first.
pub(super) async fn list(session: &mut Session, args: &DatanodeArgs, keys: &Keys) -> CommandResult {
    for backup in search(session, &args.from, keys).await?.backups() {
        let descriptor = backup.descriptor();
        session.output.record(&DatanodeBackupRecord {
            number: descriptor.number,
            created_ms: descriptor.created_ms,
            journal_index: descriptor.index,
            bytes: descriptor.bytes,
            copies: backup.copies(),
        })?;
    }
    Ok(ExitCode::Done)
}

/// Downloads the chosen backup into the empty directory `dir`. The file is deleted when the result is dropped.
pub(super) async fn download(
    session: &Session,
    args: &DatanodeArgs,
    keys: &Keys,
    dir: &Path,
) -> Result<TempPath, CommandError> {
    let catalog = search(session, &args.from, keys).await?;
    let backup = choose(&catalog, args.number)?;
    prepare_target(session.seams.disk.as_ref(), dir).map_err(backup_error)?;
    fetch(session, &catalog, backup, &dir.join(DOWNLOAD_NAME)).await
}

/// Returns the encrypted data directory whose shelf has `file`, if there is one.
pub(crate) fn encrypted_directory_of(session: &Session, file: &Path) -> Option<PathBuf> {
    let (disk, file) = (&session.seams.disk, file.canonicalize().ok()?);
    let directory = file.ancestors().nth(2)?;
    let is_shelved = file.starts_with(Shelf::new(disk.clone(), directory).dir());
    (is_shelved && KeyFile::exists(&**disk, directory)).then(|| directory.to_owned())
}

/// Decrypts the backup `file` of the data `directory` to `path`, which is deleted when the result is dropped.
pub(crate) async fn decrypt(
    session: &Session,
    directory: &Path,
    file: &Path,
    keys: &Keys,
    path: &Path,
) -> Result<TempPath, CommandError> {
    let catalog = search(session, &[directory.display().to_string()], keys).await?;
    let is_named =
        |it: &&FoundBackup| file.file_stem().is_some_and(|name| *name == *stem(it.descriptor()));
    let backup = catalog.backups().find(is_named).ok_or_else(|| {
        let what = format!("{} is encrypted, and its .info file is missing", file.display());
        CommandError::request(what, "copy the whole directory `backups`, or use another backup")
    })?;
    fetch(session, &catalog, backup, path).await.map_err(|error| match &keys.cluster_key {
        Some(key) => {
            let what = format!("with {}: {}", key.display(), error.one_line());
            CommandError::request(what, error.next_step())
        }
        None => error,
    })
}

/// Downloads `backup` to the file `path`, which is deleted when the result is dropped.
pub(crate) async fn fetch(
    session: &Session,
    catalog: &Catalog,
    backup: &FoundBackup,
    path: &Path,
) -> Result<TempPath, CommandError> {
    let download = TempPath::try_from_path(path).map_err(CommandError::local("create", path))?;
    let descriptor = backup.descriptor();
    session.progress.start("download");
    session.progress.expect_file(descriptor.bytes);
    let progress = session.progress.start_file("backup", Some(descriptor.bytes));
    let advance = progress.advance();
    if let Err(failures) = catalog.download(backup, &download, &*advance).await {
        let holders: Vec<&str> = descriptor.holders.iter().map(|holder| &*holder.address).collect();
        let next_step = format!(
            "start the datanodes {}, or name their data directories; --number selects an older backup from {LIST}",
            holders.join(", ")
        );
        let what = format!("no intact copy of backup {} was found", descriptor.number);
        return Err(failure(&what, &failures, &next_step));
    }
    progress.done();
    session.progress.finish();
    Ok(download)
}

/// Returns the backup with `number`, or else the newest, unless unreachable datanodes may well have a newer one.
pub(crate) fn choose(catalog: &Catalog, number: Option<u64>) -> Result<&FoundBackup, CommandError> {
    let is_wanted =
        |backup: &&FoundBackup| number.is_none_or(|number| number == backup.descriptor().number);
    let backup = catalog.backups().find(is_wanted).ok_or_else(|| {
        CommandError::request(
            "the datanodes have no backup with that number",
            format!("see {LIST}"),
        )
    })?;
    let found = backup.descriptor();
    let is_rival = |other: &FoundBackup| {
        other.descriptor().number == found.number && other.descriptor().history != found.history
    };
    if catalog.backups().any(is_rival) {
        return Err(CommandError::request(
            format!("two different backups have the number {}", found.number),
            format!(
                "see {LIST}, and restore the file from the directory `backups` of a datanode that has it"
            ),
        ));
    }
    let has_majority = 2 * backup.copies().len() > found.holders.len();
    if number.is_none() && !has_majority && !catalog.failures().is_empty() {
        return Err(CommandError::request(
            format!(
                "backup {} of {} may not be the newest, because too few of its holders could be searched",
                found.number,
                utc(found.created_ms)
            ),
            format!(
                "start the skipped datanodes or name their directories; to accept this backup, pass --number {}",
                found.number
            ),
        ));
    }
    Ok(backup)
}

/// Returns a catalog with at least one backup.
pub(crate) async fn search(
    session: &Session,
    from: &[String],
    keys: &Keys,
) -> Result<Catalog, CommandError> {
    let mut sources = Vec::new();
    for text in from {
        sources.extend(sources_of(session, text)?);
    }
    let own = &session.file.datanode;
    let machine =
        MachineKey::of(&session.seams, keys.disk_key_file.as_deref(), None).or_else(|| {
            MachineKey::of(
                &session.seams,
                own.disk_key_file.as_deref(),
                own.disk_key_command.as_deref(),
            )
        });
    let recovery = keys.recovery_key.as_deref().map(|file| read_recovery_keys(session, file));
    let recovery = recovery.transpose()?.unwrap_or_default();
    let disk_keys = DirectoryKeys { machine, recovery };
    let catalog =
        Catalog::search(session.seams.clone(), sources, keys.cluster_key.clone(), disk_keys).await;
    let catalog =
        catalog.map_err(|error| failure("cannot search the datanodes", &[error], SOURCES_STEP))?;
    if catalog.backups().next().is_none() {
        return Err(failure("no backup was found", catalog.failures(), SOURCES_STEP));
    }
    for skipped in catalog.failures() {
        session.messages.warn(&format!("skipped a datanode: {}", with_causes(skipped)));
    }
    Ok(catalog)
}

/// Reads the file of --recovery-key.
pub(crate) fn read_recovery_keys(
    session: &Session,
    file: &Path,
) -> Result<RecoveryKeys, CommandError> {
    let keys = recovery_keys(&*session.seams.disk, file).map_err(backup_error)?;
    if keys.0.is_empty() {
        let what = format!("{} has no recovery key", file.display());
        return Err(CommandError::request(
            what,
            "pass the saved security/cluster.key, or a backup from after encryption was completed",
        ));
    }
    Ok(keys)
}

/// Interprets one value of `--from`. An existing directory wins over a host of the same name.
fn sources_of(session: &Session, text: &str) -> Result<Vec<Source>, CommandError> {
    let path = Path::new(text);
    if !path.is_dir() && !text.contains('/') {
        let address = parse_address_or_host(text, DATANODE_PORT);
        let address =
            address.map_err(|why| CommandError::request(format!("--from: {why}"), SOURCES_STEP))?;
        return Ok(vec![Source::Datanode(address)]);
    }
    let disk = &session.seams.disk;
    let entries = disk.list(path).map_err(CommandError::local("list", path))?;
    let children = entries.into_iter().map(|entry| path.join(entry.name));
    let children = children.filter(|child| Shelf::new(disk.clone(), child).dir().is_dir());
    Ok(children.chain([path.to_owned()]).map(Source::Directory).collect())
}

/// Returns the error `what` with its `causes`. A problem with the cluster key has its own next step.
fn failure(what: &str, causes: &[CatalogError], next_step: &str) -> CommandError {
    let of_key = causes.iter().find_map(|cause| match cause {
        CatalogError::NeedsKey(_) => Some(
            "pass --cluster-key; if the key is lost, run this on a datanode's machine, with its data directories in \
             --from",
        ),
        CatalogError::WrongKey(_) | CatalogError::KeyFile(_) => {
            Some("pass the newest copy of this cluster's security/cluster.key; an open cluster has none")
        }
        CatalogError::Locked(..) => Some(
            "pass the saved security/cluster.key with --cluster-key, that machine's key with --disk-key-file, or an \
             earlier backup file with --recovery-key",
        ),
        _ => None,
    });
    let causes: Vec<String> = causes.iter().map(|cause| with_causes(cause)).collect();
    let what =
        if causes.is_empty() { what.to_owned() } else { format!("{what}: {}", causes.join("; ")) };
    CommandError::request(what, of_key.unwrap_or(next_step))
}
