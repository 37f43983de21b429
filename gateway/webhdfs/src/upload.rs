//! `CREATE` and `APPEND`. The bytes become visible atomically, after the whole request body has arrived.
//!
//! An upload opens its file only once it has sent [`SMALL_BYTES_MAX`] bytes. So a stream that is open but still idle,
//! such as that of a Parquet writer, holds no lease and reserves no block.

use doldam_proto::security::AccessKey;
use doldam_web::gateway::Caller;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use axum::body::Body;
use axum::response::Response;
use doldam_client::{Client, ClientError, FileWriter, FsError, FsPath, Permissions, WriteOptions};
use doldam_hadoop::convert::{implicit_directory, inherited_by_parents};
use doldam_hadoop::exception::{Exception, check_writable, class};
use doldam_hadoop::wire;
use doldam_proto::limits::{BLOCK_BYTES_MAX, BLOCK_BYTES_MIN};
use doldam_runtime::http::RemoteAddress;
use doldam_web::gateway::Upload;

use crate::error::Error;
use crate::namenode::find;
use crate::{Call, IDLE_TIMEOUT, redirect};

/// The maximum number of bytes that an upload buffers before it opens its file. The last chunk received may exceed it.
const SMALL_BYTES_MAX: usize = 64 << 10;
const IDLE_WRITERS_MAX: usize = 1024;
/// The accepted values of `createflag`. The last four are hints, or request behaviour that Doldam always has.
const CREATE_FLAGS: [&str; 7] = [
    "CREATE",
    "OVERWRITE",
    "APPEND",
    "SYNC_BLOCK",
    "SHOULD_REPLICATE",
    "NO_LOCAL_WRITE",
    "IGNORE_CLIENT_LOCALITY",
];

/// A pool of idle clients, each with its own lease. Uploads of the same path would abort each other if they shared a
/// lease. Clients are reused, because the namenode would otherwise have to track a new client for every upload.
#[derive(Default)]
pub(crate) struct Writers(Mutex<VecDeque<Writer>>);

/// A client, and the access key with which it authenticates.
type Writer = (Option<AccessKey>, Client);

impl Writers {
    fn idle(&self) -> MutexGuard<'_, VecDeque<Writer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, call: &Call<'_>) -> Writer {
        let key = call.parts.extensions.get::<Caller>().map(|caller| caller.key.clone());
        let mut idle = self.idle();
        let found = idle.iter().position(|(other, _)| *other == key);
        found
            .and_then(|index| idle.remove(index))
            .unwrap_or_else(|| (key, call.client.with_own_lease()))
    }

    fn put_back(&self, writer: Writer) {
        let mut idle = self.idle();
        idle.truncate(IDLE_WRITERS_MAX - 1);
        idle.push_front(writer);
    }
}

enum Mode {
    Create(WriteOptions),
    Append,
}

pub(crate) async fn create(call: &Call<'_>, body: &mut Body) -> Result<Response, Error> {
    let parameters = call.parameters;
    let flags = parameters.words("createflag", &CREATE_FLAGS)?;
    let round_up = |bytes: u64| bytes.clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX).next_power_of_two();
    let options = WriteOptions {
        replication: parameters.number("replication")?,
        block_bytes: parameters.size("blocksize")?.filter(|bytes| *bytes > 0).map(round_up),
        overwrite: parameters.flag("overwrite", false)? || flags.contains(&"OVERWRITE"),
        parents: parameters.flag("createparent", true)?,
        permissions: Some(parameters.new_permissions(Permissions::OLD_FILE)?),
        ..WriteOptions::default()
    };
    let appends = flags.contains(&"APPEND");
    if appends && options.overwrite {
        return Err(Error::invalid_parameter("createflag", "APPEND excludes overwriting"));
    }
    if !redirect::is_followed(parameters)? {
        // Contact the leader before redirecting, because clients can fail over only in this first step.
        find(&call.client, &call.path).await?;
        return redirect::to_data(call);
    }
    let must_exist = !flags.is_empty() && !flags.contains(&"CREATE");
    let exists = (appends || must_exist) && find(&call.client, &call.path).await?.is_some();
    if must_exist && !exists {
        return Err(Error::not_found(&call.path));
    }
    if options.parents {
        make_parents(call).await?;
    }
    let mode = if appends && exists { Mode::Append } else { Mode::Create(options) };
    store(call, mode, body).await?;
    Ok(redirect::created(call))
}

/// Creates the missing parents with the permissions that Hadoop RPC would give them.
async fn make_parents(call: &Call<'_>) -> Result<(), Error> {
    // Ignore an invalid path here, because the upload itself reports it.
    let Some(parent) = FsPath::parse(&call.path).ok().and_then(|path| path.parent()) else {
        return Ok(());
    };
    for ancestor in std::iter::successors(Some(parent.clone()), FsPath::parent) {
        let Some(status) = find(&call.client, ancestor.as_str()).await? else { continue };
        if ancestor != parent {
            let permission =
                wire::Permission { bits: inherited_by_parents(status.permission.bits) };
            let request = wire::MkdirsRequest {
                path: parent.to_string(),
                permission,
                parents: true,
                unmasked: Some(wire::Permission {
                    bits: implicit_directory(status.permission.bits),
                }),
            };
            call.change::<wire::BoolResponse>("mkdirs", request).await?;
        }
        break;
    }
    Ok(())
}

pub(crate) async fn append(call: &Call<'_>, body: &mut Body) -> Result<Response, Error> {
    check_writable(&call.path).map_err(|refusal| Exception::from(&refusal))?;
    if !redirect::is_followed(call.parameters)? {
        call.status().await?;
        return redirect::to_data(call);
    }
    store(call, Mode::Append, body).await?;
    Ok(Response::default())
}

async fn store(call: &Call<'_>, mode: Mode, body: &mut Body) -> Result<(), Error> {
    let web = &call.server.web;
    let (mut upload, mut start) = (Upload::new(web, call.parts, body, IDLE_TIMEOUT), Vec::new());
    while start.len() <= SMALL_BYTES_MAX
        && let Some(bytes) = upload.receive().await?
    {
        start.extend_from_slice(&bytes);
    }
    let writer = call.server.writers.take(call);
    let mut client =
        if writer.0.is_some() { writer.1.clone() } else { writer.1.acting_as(&call.user)? };
    if let Some(RemoteAddress(caller)) = call.parts.extensions.get() {
        client = client.forwarding_for(*caller);
    }
    let written = write(&client, &call.path, mode, start, upload).await;
    // Do not reuse the client if the namenode did not respond. The file may still be open on the namenode, and is
    // released only when this client's lease expires.
    if !written.as_ref().is_err_and(|error| error.is_unanswered) {
        call.server.writers.put_back(writer);
    }
    written
}

async fn write(
    client: &Client,
    path: &str,
    mode: Mode,
    start: Vec<u8>,
    mut rest: Upload<'_>,
) -> Result<(), Error> {
    let mut file = match mode {
        Mode::Create(options) if start.len() <= SMALL_BYTES_MAX => {
            let written = client.create(path).options(options).write(&start).await;
            return written.map(drop).map_err(not_written);
        }
        Mode::Create(options) => {
            client.create(path).options(options).open().await.map_err(not_written)?
        }
        Mode::Append => client.append(path).open().await.map_err(not_written)?,
    };
    if let Err(error) = fill(&mut file, start, &mut rest).await {
        // Abort the write, so that its lease is released before the client sees the response. Ignore a failure to
        // abort, and report the original error.
        let _ = file.abandon().await;
        return Err(error);
    }
    file.close().await.map_err(not_written)?;
    Ok(())
}

async fn fill(file: &mut FileWriter, start: Vec<u8>, rest: &mut Upload<'_>) -> Result<(), Error> {
    file.write_chunk(&start).await?;
    let has_ended = start.len() <= SMALL_BYTES_MAX;
    drop(start);
    if has_ended { Ok(()) } else { rest.write_to(file, |_| ()).await }
}

fn not_written(error: ClientError) -> Error {
    if let Some(FsError::IsADirectory { path }) = error.refusal() {
        return Error::new(class::ALREADY_EXISTS, format!("{path} already exists as a directory"));
    }
    error.into()
}
