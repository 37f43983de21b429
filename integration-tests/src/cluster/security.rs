//! A secured [`Cluster`]: its credentials and join tokens.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use doldam_client::{Client, ClientError, Credentials, Group};
use doldam_proto::wire::MembersRequest;
use doldam_proto::wire::member_service_client::MemberServiceClient;
use doldam_runtime::grpc;
use doldam_runtime::net::{Net, RealNet};
use doldam_runtime::security::Tls;
use tokio::time::timeout;
use tonic::Request;

use super::Cluster;
use super::group::VIEW_TIMEOUT;

/// Returns a network for clients. Its TLS connections verify that the server belongs to the cluster named in
/// `credentials`, and present no client certificate.
pub fn client_net(credentials: &Credentials) -> Arc<dyn Net> {
    Tls::for_client(credentials.cluster, &credentials.roots).unwrap().secure(Arc::new(RealNet))
}

/// Wraps `message` in a request that carries `secret`, an access key or a join token, as its bearer token.
pub fn with_bearer<M>(message: M, secret: &str) -> Request<M> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {secret}").parse().unwrap());
    request
}

impl Cluster {
    /// Waits for the first namenode to write `admin.credentials`, and uses that file for all later requests.
    pub async fn log_in_as_admin(&mut self) {
        let file = self.namenodes[0].dir.join("admin.credentials");
        self.log_in(file).await;
    }

    /// Waits until the cluster accepts the credentials in `file`, and uses them for all later requests.
    pub async fn log_in(&mut self, file: PathBuf) {
        let try_once = || async { self.client_with(Credentials::read(&file).ok()?).await.ok() };
        self.until("the credentials work", try_once).await;
        self.credentials = Some(file);
    }

    /// Returns the credentials that the test currently uses, or `None` if the cluster is not secured.
    pub fn own_credentials(&self) -> Option<Credentials> {
        self.credentials.as_ref().map(|file| Credentials::read(file).unwrap())
    }

    /// Connects a client with the given credentials.
    ///
    /// # Errors
    /// Fails if the credentials are refused or no namenode responds.
    pub async fn client_with(&self, credentials: Credentials) -> Result<Client, ClientError> {
        Client::builder()
            .namenodes(self.address.split(','))
            .credentials(credentials)
            .connect()
            .await
    }

    /// Creates a join token for a server with `role`.
    pub fn join_token(&self, role: &str) -> String {
        self.doldam_ok(&["admin", "join-token", "--role", role]).trim().to_owned()
    }

    /// Returns the path of the machine key of datanode `index`.
    pub fn machine_key(&self, index: usize) -> PathBuf {
        self.folder().join(format!("system-{index}/disk.key"))
    }

    pub(super) async fn connect(&self) -> Result<Client, ClientError> {
        match self.own_credentials() {
            Some(credentials) => self.client_with(credentials).await,
            None => Client::connect(&self.address).await,
        }
    }

    /// Gives `command` a join token, if the cluster is secured.
    pub(super) fn invite(&self, command: &mut Command, role: &str) {
        if self.credentials.is_some() {
            command.env("DOLDAM_JOIN_TOKEN", self.join_token(role));
        }
    }

    /// Returns the group's members and leader as namenode `index` sees them, or `None` if it does not respond.
    pub(super) async fn view_of(&self, index: usize) -> Option<Group> {
        let namenode = &self.namenodes[index];
        let Some(credentials) = self.own_credentials() else { return namenode.view().await };
        let channel = grpc::channel(client_net(&credentials), &namenode.address, VIEW_TIMEOUT);
        let mut service = MemberServiceClient::new(channel.unwrap());
        let request =
            service.members(with_bearer(MembersRequest::default(), &credentials.key.expose()));
        Some(timeout(VIEW_TIMEOUT, request).await.ok()?.ok()?.into_inner().into())
    }
}
