//! A connection to a cluster, and its operations on paths.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use doldam_client::{
    ClientConfig, ClientError, Credentials, GetOptions, InodeId, Permissions, PinnedPath, Progress,
    PutOptions, WriteOptions,
};
use doldam_runtime::downloaded_link;
use doldam_runtime::local_acl::LocalAcl;
use futures::TryStreamExt;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::history::History;
use crate::process::{Local, Process, wait, wait_and_report};
use crate::reader::Reader;
use crate::status::Info;
use crate::transfers::{self, Transfer, copy_options};
use crate::writer::Writer;
use crate::{batch, error};

/// How long the exit of the interpreter waits for aborted writes.
const CLEANUP_WAIT: Duration = Duration::from_secs(2);

/// The attributes of the Python class of this name.
#[derive(FromPyObject)]
struct Settings {
    namenodes: Vec<String>,
    credentials: Option<String>,
    user: Option<String>,
    timeout: Option<Duration>,
    umask: Option<u32>,
    min_replication: Option<u32>,
}

#[pyfunction]
pub(crate) fn namenode_address(text: &str) -> String {
    doldam_runtime::address::namenode_address(text)
}

/// Returns the text of a valid credentials file.
#[pyfunction]
pub(crate) fn read_credentials(py: Python<'_>, path: PathBuf) -> PyResult<String> {
    Ok(py.detach(|| Credentials::read(path)).map_err(error::of_credentials)?.expose())
}

#[pyfunction]
pub(crate) fn namenodes_of(credentials: &str) -> PyResult<Vec<String>> {
    Ok(credentials.parse::<Credentials>().map_err(error::of_credentials)?.namenodes)
}

/// Returns the mode for a copy of a local file or directory that does not get its ACL.
#[pyfunction]
pub(crate) fn local_mode_of_copy(path: PathBuf) -> PyResult<u32> {
    downloaded_link::refuse(&path)?;
    Ok(LocalAcl::read(&path)?.limit_mode(path.metadata()?.mode() & 0o777))
}

#[pyclass(frozen, module = "doldam._native")]
pub(crate) struct Client(Local<doldam_client::Client>);

#[pymethods]
impl Client {
    #[new]
    fn connect(py: Python<'_>, settings: Settings) -> PyResult<Self> {
        let defaults = ClientConfig::default();
        let credentials = settings.credentials.as_deref().map(str::parse).transpose();
        let config = ClientConfig {
            credentials: credentials.map_err(error::of_credentials)?,
            user: settings.user,
            connect_timeout: settings.timeout.unwrap_or(defaults.connect_timeout),
            operation_timeout: settings.timeout.unwrap_or(defaults.operation_timeout),
            umask: settings.umask.unwrap_or(defaults.umask),
            min_replication: settings.min_replication.unwrap_or(defaults.min_replication),
            read_parallel: batch::READS_MAX,
            // Direct I/O uses a global pool of buffers, which a child may have inherited locked.
            direct_io_from: defaults.direct_io_from.filter(|_| !Process::current().is_child),
            ..defaults
        };
        let builder = doldam_client::Client::builder().namenodes(settings.namenodes).config(config);
        Ok(Self(Local::new(wait(py, builder.connect())?)))
    }

    fn is_inherited(&self) -> bool {
        self.0.is_inherited()
    }

    fn wait_for_cleanup(&self, py: Python<'_>) -> PyResult<bool> {
        let client = self.0.get()?;
        wait(py, async { Ok(client.wait_for_cleanup(CLEANUP_WAIT).await) })
    }

    fn history(&self) -> PyResult<History> {
        Ok(History(Local::new(self.0.get()?.history())))
    }

    fn stat(&self, py: Python<'_>, path: &str) -> PyResult<Info> {
        Ok(Info::new(path.to_owned(), wait(py, self.0.get()?.stat(path))?))
    }

    fn entries(&self, py: Python<'_>, path: &str) -> PyResult<Vec<Info>> {
        let parent = path.trim_end_matches('/');
        let entries = self.0.get()?.list(path);
        wait(py, entries.map_ok(|it| Info::new(format!("{parent}/{}", it.path), it)).try_collect())
    }

    fn mkdir(&self, py: Python<'_>, path: &str, parents: bool) -> PyResult<bool> {
        wait(py, self.0.get()?.mkdir(path, parents))
    }

    /// Creates one directory with `mode` minus the umask.
    fn create_dir(&self, py: Python<'_>, path: &str, mode: u32) -> PyResult<Info> {
        let client = self.0.get()?;
        let permissions = permissions(mode)?.with_umask(client.config().umask);
        Ok(Info::new(path.to_owned(), wait(py, client.create_dir(path, permissions))?))
    }

    /// Returns the mode for a copy of `path` that does not get its ACL, and the group of `path`.
    fn access_of_copy(&self, py: Python<'_>, path: &str) -> PyResult<(u32, String)> {
        let client = self.0.get()?;
        wait(py, async {
            let status = client.stat(path).await?;
            let acl = client.acl_of(path, &status).await?;
            Ok((acl.limit_mode(status.permissions.bits() & 0o777), status.group))
        })
    }

    fn read_link(&self, py: Python<'_>, path: &str) -> PyResult<String> {
        wait(py, self.0.get()?.read_link(path))
    }

    fn rename(&self, py: Python<'_>, source: &str, target: &str) -> PyResult<()> {
        wait(py, self.0.get()?.rename(source, target, true))
    }

    fn delete(&self, py: Python<'_>, path: &str, recursive: bool) -> PyResult<()> {
        wait(py, self.0.get()?.delete(path, recursive))
    }

    fn remove_file(&self, py: Python<'_>, path: &str) -> PyResult<()> {
        wait(py, self.0.get()?.remove_file(&PinnedPath::new(path)))
    }

    fn remove_dir(&self, py: Python<'_>, path: &str) -> PyResult<()> {
        wait(py, self.0.get()?.remove_dir(&PinnedPath::new(path)))
    }

    fn set_modified(&self, py: Python<'_>, path: &str, modified_ms: u64) -> PyResult<()> {
        wait(py, self.0.get()?.set_modified(path, modified_ms))
    }

    fn chmod(&self, py: Python<'_>, path: &str, mode: u32) -> PyResult<()> {
        wait(py, self.0.get()?.set_permissions(path, permissions(mode)?))
    }

    fn open(&self, py: Python<'_>, path: &str, inode: Option<u64>) -> PyResult<Reader> {
        Ok(Reader::new(path, wait(py, self.0.get()?.open_tracked(path, inode.map(InodeId)))?))
    }

    /// Returns the bytes or the exception for each request.
    fn read_many(
        &self,
        py: Python<'_>,
        requests: Vec<batch::Request>,
        fail_fast: bool,
    ) -> PyResult<Vec<Py<PyAny>>> {
        let outcomes = wait(py, batch::read(self.0.get()?, &requests, fail_fast))?;
        let objects = outcomes.into_iter().map(|outcome| match outcome {
            Ok(bytes) => PyBytes::new(py, &bytes).into_any().unbind(),
            Err(error) => error::of_client(&error).into_value(py).into_any(),
        });
        Ok(objects.collect())
    }

    /// With `source_mode`, the file is a copy, and is no more open than that mode.
    fn create(
        &self,
        py: Python<'_>,
        path: &str,
        overwrite: bool,
        replication: Option<u32>,
        source_mode: Option<u32>,
    ) -> PyResult<Writer> {
        let client = self.0.get()?;
        let source_permissions = source_mode.map(permissions).transpose()?;
        let options = WriteOptions { source_permissions, ..new_file(overwrite, replication) };
        let file = client.create(path).options(options);
        Writer::new(py, client, wait(py, file.open())?)
    }

    fn edit(&self, py: Python<'_>, path: &str) -> PyResult<Writer> {
        let client = self.0.get()?;
        // Python changes the environment while it holds the GIL, and the options read it.
        let options = client.edit(path);
        Ok(Writer::of_editor(client, path, wait(py, options.open())?))
    }

    /// Creates the file if it is missing.
    fn append(&self, py: Python<'_>, path: &str, replication: Option<u32>) -> PyResult<Writer> {
        let client = self.0.get()?;
        let open = async {
            match client.append(path).open().await {
                Err(error) if error.is_not_found() => {
                    client
                        .create(path)
                        .options(new_file(false, replication))
                        .shared(false)
                        .open()
                        .await
                }
                opened => opened,
            }
        };
        Writer::new(py, client, wait(py, open)?)
    }

    fn write(
        &self,
        py: Python<'_>,
        path: &str,
        bytes: &[u8],
        overwrite: bool,
        replication: Option<u32>,
    ) -> PyResult<()> {
        let file = self.0.get()?.create(path).options(new_file(overwrite, replication));
        wait(py, file.write(bytes)).map(drop)
    }

    fn copy(
        &self,
        py: Python<'_>,
        source: &str,
        target: &str,
        replication: Option<u32>,
    ) -> PyResult<()> {
        wait(py, self.0.get()?.copy(source, target, copy_options(replication))).map(drop)
    }

    fn put(
        &self,
        source: PathBuf,
        target: &str,
        overwrite: bool,
        replication: Option<u32>,
        report: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let client = self.0.get()?;
        let create = new_file(overwrite, replication);
        transfer(report, |progress| {
            client.put_file(
                &source,
                target,
                PutOptions { create, progress, ..PutOptions::default() },
            )
        })
    }

    fn transfer_many(&self, all: Vec<(Transfer, u64)>, report: &Bound<'_, PyAny>) -> PyResult<()> {
        transfers::run_all(self.0.get()?, &all, report)
    }

    fn get(&self, source: &str, target: PathBuf, report: &Bound<'_, PyAny>) -> PyResult<()> {
        let client = self.0.get()?;
        transfer(report, |progress| {
            let options = GetOptions { overwrite: true, progress, ..GetOptions::default() };
            client.get_file(source, &target, options)
        })
    }
}

fn permissions(mode: u32) -> PyResult<Permissions> {
    Permissions::new(mode).ok_or_else(|| {
        PyValueError::new_err(format!("invalid mode {mode:#o}: expected at most 0o1777"))
    })
}

/// Writes are shared, so that a restarted job need not wait for the lease of its killed predecessor.
pub(crate) fn new_file(overwrite: bool, replication: Option<u32>) -> WriteOptions {
    WriteOptions { replication, overwrite, parents: true, shared: true, ..WriteOptions::default() }
}

/// Runs a transfer, and calls `report` on this thread with the numbers of newly transferred bytes.
fn transfer<T: Send, F: Future<Output = Result<T, ClientError>> + Send>(
    report: &Bound<'_, PyAny>,
    start: impl FnOnce(Option<Progress>) -> F,
) -> PyResult<()> {
    let unreported = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&unreported);
    let work = start(Some(Arc::new(move |bytes| _ = counter.fetch_add(bytes, Ordering::Relaxed))));
    let update = || report.call1((unreported.swap(0, Ordering::Relaxed),)).map(drop);
    wait_and_report(report.py(), work, update)?;
    update()
}
