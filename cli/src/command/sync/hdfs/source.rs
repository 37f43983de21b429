//! Connects to the source cluster and reads its metadata.

use std::env;
use std::time::Duration;

use bytes::Bytes;
use doldam_client::{Client, FsPath};
use doldam_hadoop::exception::class;
use doldam_hadoop::wire;
use doldam_proto::path::SNAPSHOT_DIR;
use doldam_runtime::user::system_user;

use super::inode::Inode;
use crate::args::cluster_path::join;
use crate::args::parse_namenode;
use crate::error::{CommandError, HdfsFailure};
use crate::hadoop::configuration::{Properties, define_nameservice, namenodes_of};
use crate::hadoop::rpc::{Namenodes, RpcError};
use crate::hadoop::site::Site;
use crate::session::Session;

/// The nameservice name under which the resolved namenodes are passed to `hdfs-native`.
const NAMESERVICE: &str = "doldam-sync-source";
/// The default timeout for reading from a datanode, as in Hadoop. `--timeout` overrides it.
const READ_TIMEOUT_DEFAULT: Duration = Duration::from_mins(1);
const DENIED_NEXT_STEP: &str =
    "set HADOOP_USER_NAME to a user who may read it, such as a superuser, or use --exclude";

/// Whether `typed` is an `hdfs://` URI that names a cluster.
pub(crate) fn is_source(typed: &str) -> bool {
    split_uri(typed).is_some()
}

/// Splits an `hdfs://` URI into its authority and its path.
fn split_uri(typed: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = typed.split_once("://")?;
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    (scheme.eq_ignore_ascii_case("hdfs") && !authority.is_empty()).then_some((authority, path))
}

/// A directory in a cluster that speaks Hadoop's protocols.
pub(in crate::command::sync) struct Source {
    /// The authority of the URI as typed: a nameservice, or a namenode's address.
    authority: String,
    pub(in crate::command::sync) root: FsPath,
    namenodes: Namenodes,
    /// Reads the content of files.
    pub(super) client: hdfs_native::Client,
    pub(super) read_timeout: Duration,
    pub(in crate::command::sync) bandwidth: Option<doldam_client::BandwidthLimit>,
}

impl Source {
    /// Connects to the cluster of the URI `typed`, and checks that it names a directory.
    pub(in crate::command::sync) async fn connect(
        session: &Session,
        typed: &str,
    ) -> Result<Self, CommandError> {
        let invalid = |why: String| {
            CommandError::request(
                format!("invalid source {typed:?}: {why}"),
                "write hdfs://HOST:PORT/PATH, or hdfs://NAMESERVICE/PATH with HADOOP_CONF_DIR",
            )
        };
        let uri = split_uri(typed).filter(|(_, path)| !path.is_empty());
        let (authority, path) = uri.ok_or_else(|| invalid("the URI has no path".to_owned()))?;
        let root = join("", path).map_err(invalid)?;
        if root.name() == Some(SNAPSHOT_DIR) {
            return Err(invalid("append the name of a snapshot".to_owned()));
        }
        let site = Site::from_environment(|text| session.messages.warn(text));
        let site = site
            .map_err(|why| {
                CommandError::request(
                    why,
                    "fix the file, or set HADOOP_CONF_DIR to another directory",
                )
            })?
            .properties();
        let addresses = match namenodes_of(&site, authority).map_err(invalid)? {
            Some(addresses) => addresses,
            None => vec![parse_namenode(authority).map_err(invalid)?],
        };
        let user = env::var("HADOOP_USER_NAME").ok().filter(|name| !name.is_empty());
        let user = user.or_else(|| session.settings.user.clone()).unwrap_or_else(system_user);
        let config = session.client_config();
        let namenodes = Namenodes::new(
            addresses,
            user.clone(),
            session.seams.clone(),
            config.connect_timeout,
            config.operation_timeout,
        );
        let found = file_info(&namenodes, root.as_str()).await;
        match found.map_err(|error| failure("read", typed, error))? {
            Some(inode) if inode.is_dir => {}
            Some(_) => {
                return Err(CommandError::request(
                    format!("{typed} is not a directory"),
                    "specify its directory, and select the file with --exclude '*' --include NAME",
                ));
            }
            None => {
                return Err(CommandError::request(
                    format!("{typed}: no such directory"),
                    "check the path; the source comes before the target",
                ));
            }
        }
        let read_timeout = session.settings.timeout.unwrap_or(READ_TIMEOUT_DEFAULT);
        let client = content_client(site, &namenodes, user, read_timeout).map_err(|error| {
            CommandError::request(
                format!("cannot use the Hadoop configuration for {typed}: {error}"),
                "fix the files in HADOOP_CONF_DIR",
            )
        })?;
        Ok(Self {
            authority: authority.to_owned(),
            root,
            namenodes,
            client,
            read_timeout,
            bandwidth: None,
        })
    }

    /// Rejects a `target` that equals the source, or is inside or above it. That is possible if the source URI names
    /// this Doldam cluster.
    pub(in crate::command::sync) async fn refuse_overlap(
        &self,
        client: &Client,
        target: &FsPath,
    ) -> Result<(), CommandError> {
        if !self.root.starts_with(target) && !target.starts_with(&self.root) {
            return Ok(());
        }
        // Compare the inode ids of the two root directories first. HDFS uses another root id than Doldam, so this check
        // keeps the request below, which is in Doldam's protocol, from reaching an HDFS namenode.
        let ours = client.stat("/").await.map_err(CommandError::cluster("stat", "/"))?;
        let theirs = file_info(&self.namenodes, "/").await;
        let theirs = theirs.map_err(|error| failure("read", &self.uri(""), error))?;
        if theirs.and_then(|root| root.id) != Some(ours.inode.0) {
            return Ok(());
        }
        let other = Client::builder().namenodes(self.namenodes.addresses());
        let other = other.config(client.config().clone()).connect().await;
        let other =
            other.map_err(CommandError::cluster("identify the cluster of", self.uri("")))?;
        if other.cluster_id() != client.cluster_id() {
            return Ok(());
        }
        Err(CommandError::request(
            format!("{} and {target} overlap: they are in the same cluster", self.uri("")),
            "choose a target outside the source, or select the other cluster with --namenode",
        ))
    }

    /// The absolute path of the entry at `relative`.
    pub(super) fn path(&self, relative: &str) -> String {
        match relative {
            "" => self.root.to_string(),
            _ => format!("{}/{relative}", self.root.as_str().trim_end_matches('/')),
        }
    }

    /// Returns the URI of the entry at `relative`, for messages.
    pub(super) fn uri(&self, relative: &str) -> String {
        format!("hdfs://{}{}", self.authority, self.path(relative))
    }

    /// Returns the error for an entry that has changed since it was listed.
    pub(super) fn changed(&self, relative: &str) -> CommandError {
        CommandError::Hdfs {
            what: format!("cannot copy {}: it changed during the copy", self.uri(relative)),
            next_step: "run the command again, or use a snapshot as the source",
            failure: HdfsFailure::Entry,
        }
    }

    /// The status of the directory at `relative`.
    pub(super) async fn directory(&self, relative: &str) -> Result<Inode, CommandError> {
        let found = file_info(&self.namenodes, &self.path(relative)).await;
        let found = found.map_err(|error| failure("read", &self.uri(relative), error))?;
        found.filter(|inode| inode.is_dir).ok_or_else(|| self.changed(relative))
    }

    /// Lists the entries of the directory at `relative` that follow the name `after`, with their blocks. Listing a file
    /// returns the file itself, with an empty name. `action` is the verb for error messages.
    pub(super) async fn list(
        &self,
        action: &str,
        relative: &str,
        after: Bytes,
    ) -> Result<wire::listing_response::Page, CommandError> {
        let path = self.path(relative);
        let request = wire::ListingRequest { path, start_after: after, with_locations: true };
        let response = self.namenodes.call::<wire::ListingResponse>("getListing", &request).await;
        let response = response.map_err(|error| failure(action, &self.uri(relative), error))?;
        response.page.ok_or_else(|| self.changed(relative))
    }

    /// Fails unless the file at `relative` is closed and still has the content that `listed` describes.
    pub(super) async fn check_unchanged(
        &self,
        relative: &str,
        listed: &Inode,
    ) -> Result<(), CommandError> {
        let now = self.list("read", relative, Bytes::new()).await?.entries.pop().map(Inode::from);
        let is_same = now.is_some_and(|now| {
            now.name.is_empty() && now.obstacle.is_none() && now.version == listed.version
        });
        if is_same { Ok(()) } else { Err(self.changed(relative)) }
    }

    /// The names of the extended attributes that the user may see.
    pub(super) async fn xattr_names(&self, relative: &str) -> Result<Vec<String>, RpcError> {
        let request = wire::PathRequest { path: self.path(relative) };
        match self.namenodes.call::<wire::XattrsResponse>("listXAttrs", &request).await {
            Ok(response) => Ok(response.xattrs.iter().map(full_name).collect()),
            Err(RpcError::Exception { class, message })
                if class == class::NO_SUCH_METHOD
                    || message.contains("dfs.namenode.xattrs.enabled") =>
            {
                Ok(Vec::new())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the entries of an ACL that its permission bits do not hold.
    pub(super) async fn acl_entries(
        &self,
        relative: &str,
    ) -> Result<Vec<wire::AclEntry>, RpcError> {
        let request = wire::PathRequest { path: self.path(relative) };
        let response: wire::AclStatusResponse =
            self.namenodes.call("getAclStatus", &request).await?;
        Ok(response.acl.entries)
    }
}

fn full_name(xattr: &wire::Xattr) -> String {
    format!("{}.{}", xattr.namespace().as_str_name().to_lowercase(), xattr.name)
}

async fn file_info(namenodes: &Namenodes, path: &str) -> Result<Option<Inode>, RpcError> {
    let request = wire::PathRequest { path: path.to_owned() };
    let response: wire::StatusResponse = namenodes.call("getFileInfo", &request).await?;
    Ok(response.status.map(Inode::from))
}

/// Builds the `hdfs-native` client that reads file content, for the same namenodes and user. Other settings, such as
/// `dfs.client.use.datanode.hostname`, come from the user's configuration.
fn content_client(
    mut properties: Properties,
    namenodes: &Namenodes,
    user: String,
    read_timeout: Duration,
) -> hdfs_native::Result<hdfs_native::Client> {
    properties.extend(define_nameservice(NAMESERVICE, &namenodes.addresses()));
    for (name, value) in [
        ("hadoop.security.authentication", "simple".to_owned()),
        ("dfs.client.socket-timeout", read_timeout.as_millis().to_string()),
        ("dfs.client.failover.sleep.max.millis", "1000".to_owned()),
    ] {
        properties.insert(name.to_owned(), value);
    }
    let builder = hdfs_native::ClientBuilder::new().with_url(format!("hdfs://{NAMESERVICE}"));
    // The crate's own reader of site files understands fewer forms, so it gets a directory without any.
    builder.with_config_dir("/dev/null").with_config(properties).with_user(user).build()
}

/// Converts an RPC error into a command error for the entry at `uri`. `action` is the verb for the message.
pub(super) fn failure(action: &str, uri: &str, error: RpcError) -> CommandError {
    let (failure, next_step) = match &error {
        RpcError::Unreachable(_) => (
            HdfsFailure::Unreachable,
            "check that the source is running, and use its RPC port; for a nameservice, set HADOOP_CONF_DIR",
        ),
        RpcError::Unauthorized(why) if why.contains("SIMPLE authentication is not enabled") => (
            HdfsFailure::Denied,
            "sync does not support Kerberos; copy from this cluster with `hadoop distcp` instead",
        ),
        RpcError::Unauthorized(_) => (HdfsFailure::Denied, DENIED_NEXT_STEP),
        RpcError::Exception { class, .. } if class == class::ACCESS_CONTROL => {
            (HdfsFailure::Denied, DENIED_NEXT_STEP)
        }
        RpcError::Exception { .. } => (
            HdfsFailure::Entry,
            "check it with `hdfs fsck` in the source, and run the command again",
        ),
    };
    CommandError::Hdfs { what: format!("cannot {action} {uri}: {error}"), next_step, failure }
}
