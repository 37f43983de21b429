//! The options that give a namenode its Kerberos keys.

use std::path::PathBuf;

use doldam_namenode::NamenodeConfig;

use super::settings::expand;
use crate::error::CommandError;

/// A namenode's keytab and principal.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct KeytabArgs {
    /// Check Kerberos tickets with the keys in this keytab. SIGHUP reloads it.
    ///
    /// It needs the namenode's principal, and `HTTP/HOST` for the host of every namenode and gateway. Logins also need
    /// a secured cluster and `doldam admin security allow kerberos`.
    #[arg(long, env = "DOLDAM_KERBEROS_KEYTAB", value_name = "FILE")]
    kerberos_keytab: Option<PathBuf>,

    /// Use this principal for `hdfs://`, such as `nn/_HOST@EXAMPLE.COM`. `_HOST` stands for the advertised host
    /// [default: found in the keytab].
    #[arg(long, env = "DOLDAM_KERBEROS_PRINCIPAL", value_name = "PRINCIPAL")]
    kerberos_principal: Option<String>,
}

impl KeytabArgs {
    /// Overrides the `config` of a configuration file.
    ///
    /// # Errors
    /// Fails if the path in the file cannot be expanded.
    pub(crate) fn apply(&self, config: &mut NamenodeConfig) -> Result<(), CommandError> {
        if self.kerberos_principal.is_some() {
            config.kerberos_principal.clone_from(&self.kerberos_principal);
        }
        if self.kerberos_keytab.is_none() {
            return expand("kerberos_keytab", &mut config.kerberos_keytab);
        }
        config.kerberos_keytab.clone_from(&self.kerberos_keytab);
        Ok(())
    }
}
