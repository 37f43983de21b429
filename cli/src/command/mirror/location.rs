//! The cluster, credentials and path of either side.

use std::path::Path;

use doldam_client::{Client, ClientConfig, Credentials, FsPath};
use doldam_proto::trash::{hadoop_trash_user, is_in_trash};
use doldam_runtime::address::strip_cluster_scheme;
use doldam_runtime::tasks::with_causes;

use super::site::Outcome;
use crate::args::parse_namenode;
use crate::error::CommandError;
use crate::session::Session;

/// A directory as the user names it.
#[derive(Debug, Clone)]
pub(super) struct Location {
    namenodes: Vec<String>,
    path: FsPath,
}

/// A directory, and how to reach its cluster.
pub(super) struct Endpoint {
    pub(super) namenodes: Vec<String>,
    pub(super) path: FsPath,
    config: ClientConfig,
}

impl Location {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (hosts, path) =
            match strip_cluster_scheme(text).and_then(|rest| rest.strip_prefix("//")) {
                Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
                None => ("", text.strip_prefix(':').unwrap_or(text)),
            };
        if !path.starts_with('/') {
            return Err("expected /PATH or doldam://HOST[:PORT][,HOST[:PORT]...]/PATH".to_owned());
        }
        let path = crate::args::cluster_path::join("", path)?;
        if path.has_snapshot() || is_in_trash(&path) || hadoop_trash_user(&path).is_some() {
            return Err("the directory must not be in a snapshot or in the trash".to_owned());
        }
        let namenodes =
            hosts.split_terminator(',').map(parse_namenode).collect::<Result<_, _>>()?;
        Ok(Self { namenodes, path })
    }

    /// Without a credentials `file`, the session's credentials apply only to the session's cluster.
    pub(super) fn resolve(&self, session: &Session, file: Option<&Path>) -> Outcome<Endpoint> {
        let mut config = session.client_config();
        let mut namenodes = self.namenodes.clone();
        let configured = &session.settings.namenodes;
        if let Some(file) = file {
            let credentials = Credentials::read(file).map_err(|error| {
                CommandError::request(
                    with_causes(&error),
                    "pass the path of a file from `doldam admin key create`",
                )
            })?;
            if namenodes.is_empty() {
                namenodes.clone_from(&credentials.namenodes);
            }
            config.user = Some(credentials.key.user.clone());
            config.credentials = Some(credentials);
        } else if !namenodes.is_empty()
            && !namenodes.iter().any(|it| configured.contains(it))
            && config.credentials.is_some()
        {
            // Dropping the credentials would silently send a secured cluster's files to an unauthenticated server.
            return Err(CommandError::request(
                format!(
                    "the default credentials are not for the cluster at {}",
                    namenodes.join(",")
                ),
                "name each secured side's file with --source-credentials or --target-credentials; if one cluster is \
                 open, also remove the default credentials",
            ));
        }
        if namenodes.is_empty() {
            namenodes.clone_from(configured);
        }
        Ok(Endpoint { namenodes, path: self.path.clone(), config })
    }
}

impl Endpoint {
    pub(super) fn has_credentials(&self) -> bool {
        self.config.credentials.is_some()
    }

    pub(super) async fn connect(&self) -> Outcome<Client> {
        let builder =
            Client::builder().namenodes(self.namenodes.iter().cloned()).config(self.config.clone());
        let name = format!("the cluster at {}", self.namenodes.join(","));
        Box::pin(builder.connect()).await.map_err(CommandError::cluster("reach", name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_an_absolute_path_with_any_number_of_namenodes() {
        let location = Location::parse("doldam://a,b:1/x//y/").unwrap();
        assert_eq!(location.namenodes, ["a:8020", "b:1"]);
        assert_eq!(location.path.as_str(), "/x/y");
        for text in [
            "",
            "x",
            "doldam://a",
            "doldam://,a/x",
            "s3://a/x",
            "/x/.snapshot/s",
            "/.trash",
            "/user/a/.Trash",
        ] {
            assert!(Location::parse(text).is_err(), "{text}");
        }
    }
}
