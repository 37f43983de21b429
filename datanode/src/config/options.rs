//! The datanode's newer settings. [`DatanodeConfig`](super::DatanodeConfig) cannot gain fields, because programs
//! construct it. The configuration file has both kinds in one section.

use doldam_proto::node::{check_host, check_name};
use serde::{Deserialize, Serialize};

use super::BadSetting;

/// Further settings of a datanode. Start from [`default`](Self::default), and assign the fields that differ.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct DatanodeOptions {
    /// Name of this datanode in reports and `admin` commands, such as that of its pod.
    pub name: Option<String>,
    /// Name of the machine that this datanode runs on. Replicas are spread across hosts. The default is the advertised
    /// address without its port.
    pub host: Option<String>,
    /// Whether a datanode without a `join_token` waits for one in `join_token_file`, which it otherwise ignores.
    #[serde(skip)]
    pub wait_for_join_token: bool,
}

impl DatanodeOptions {
    /// The names of these settings.
    pub const KEYS: &[&str] = &["host", "name"];

    /// Validates the settings.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn check(&self) -> Result<(), BadSetting> {
        let bad = |setting, why: &str| BadSetting { setting, why: why.to_owned() };
        self.name.as_deref().map_or(Ok(()), check_name).map_err(|why| bad("name", why))?;
        self.host.as_deref().map_or(Ok(()), check_host).map_err(|why| bad("host", why))
    }
}
