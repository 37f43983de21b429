//! Typed calls of Hadoop's `ClientProtocol`.

use doldam_client::{Client, HadoopCallKind, HadoopResponse};
use doldam_hadoop::exception::class;
use doldam_hadoop::{colons, wire};
use prost::Message;

use crate::Call;
use crate::error::Error;

pub(crate) async fn invoke<R: Message + Default>(
    client: &Client,
    kind: HadoopCallKind,
    method: &'static str,
    request: impl Message,
) -> Result<R, Error> {
    match client.hadoop_call(kind, method, request.encode_to_vec().into()).await? {
        HadoopResponse::Success(body) => R::decode(body).map_err(|cause| {
            let next_step = "run `doldam doctor`, which compares the servers' versions";
            let message =
                format!("{method}: invalid response from the namenode: {cause}; {next_step}");
            Error::new(class::IO, message)
        }),
        HadoopResponse::Exception { class, message } => Err(Error::new(&class, message)),
    }
}

/// The status of `path`, if it exists.
pub(crate) async fn find(client: &Client, path: &str) -> Result<Option<wire::FileStatus>, Error> {
    let request = wire::PathRequest { path: path.to_owned() };
    let response: wire::StatusResponse =
        invoke(client, HadoopCallKind::Read, "getFileInfo", request).await?;
    Ok(response.status)
}

/// Whether `path` exists, as far as the user may know.
pub(crate) async fn is_taken(client: &Client, path: String) -> Result<bool, Error> {
    match find(client, &path).await {
        Err(error)
            if matches!(&*error.exception.class, class::ACCESS_CONTROL | class::NAME_TOO_LONG) =>
        {
            Ok(false)
        }
        found => Ok(found?.is_some()),
    }
}

impl Call<'_> {
    /// Whether the client needs [escaped colons](colons).
    pub(crate) fn is_from_java(&self) -> bool {
        self.parts.headers.contains_key(crate::JAVA_CLIENT_HEADER)
    }

    /// Returns the real path for one that the client sent.
    pub(crate) async fn real_path(&self, path: String) -> Result<String, Error> {
        if !self.is_from_java() || !colons::may_be_escaped(&path) {
            return Ok(path);
        }
        Box::pin(colons::resolve(&path, |path| is_taken(&self.client, path))).await
    }

    pub(crate) async fn read<R: Message + Default>(
        &self,
        method: &'static str,
        request: impl Message,
    ) -> Result<R, Error> {
        invoke(&self.client, HadoopCallKind::Read, method, request).await
    }

    pub(crate) async fn change<R: Message + Default>(
        &self,
        method: &'static str,
        request: impl Message,
    ) -> Result<R, Error> {
        invoke(&self.client, HadoopCallKind::Change, method, request).await
    }

    pub(crate) fn path_request(&self) -> wire::PathRequest {
        wire::PathRequest { path: self.path.clone() }
    }

    /// The status of the path, which must exist.
    pub(crate) async fn status(&self) -> Result<wire::FileStatus, Error> {
        find(&self.client, &self.path).await?.ok_or_else(|| Error::not_found(&self.path))
    }
}
