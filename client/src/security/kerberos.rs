//! The administration of Kerberos logins and proxy users. `docs/kerberos.md` describes the procedures.

use std::fmt;

use doldam_proto::wire;
use doldam_proto::wire::kerberos_refusal::Cause;
use doldam_proto::wire::manage_request::Change;
use serde::Serialize;

use super::status::unless_zero;
use crate::client::Client;
use crate::error::ClientError;
use crate::metadata::method;

/// A value of `hadoop.rpc.protection`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RpcProtection {
    /// Only the login is protected.
    Authentication,
    /// Calls are signed.
    Integrity,
    /// Calls are signed and encrypted.
    Privacy,
}

/// Who may log in with Kerberos, and how. Start from [`default`](Self::default). Only `realms` is required: the cluster
/// chooses a default for each other field that is empty or zero.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct KerberosSettings {
    /// The realms whose principals may log in. The rule `DEFAULT` applies to the first.
    pub realms: Vec<String>,
    /// The rules that map principals to users, as in `hadoop.security.auth_to_local`.
    pub rules: String,
    /// The protection levels of Hadoop RPC, also for tokens: `authentication`, `integrity` or `privacy`.
    pub protections: Vec<RpcProtection>,
    /// How long a delegation token lasts after it was issued or renewed.
    pub token_renew_interval_ms: u64,
    /// How long a delegation token can last in all.
    pub token_max_lifetime_ms: u64,
}

/// A rule that lets a service act for other users. In each list, `*` matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ProxyRule {
    /// The service's own user.
    pub user: String,
    /// The IP addresses and CIDR ranges from which it may act for others.
    pub hosts: Vec<String>,
    /// It may act for the members of these groups.
    pub groups: Vec<String>,
    /// It may also act for these users.
    pub users: Vec<String>,
}

/// The state of Kerberos in a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KerberosStatus {
    /// The settings, or `None` unless Kerberos is allowed.
    pub settings: Option<KerberosSettings>,
    /// The rules for proxy users.
    pub proxies: Vec<ProxyRule>,
    /// The namenodes that have recently reported to the leader.
    pub namenodes: Vec<KerberosNamenode>,
    /// The number of stored delegation tokens and HTTP logins.
    pub tokens: u64,
}

/// A namenode's keytab, and the Kerberos logins that it refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct KerberosNamenode {
    /// The namenode's address.
    pub address: String,
    /// The time of this report on the namenode's clock.
    pub time_ms: u64,
    /// The path of its keytab, if it has one.
    pub keytab: Option<String>,
    /// What is wrong with the keytab, or why its last reload failed.
    pub problem: Option<String>,
    /// Its principal for Hadoop RPC, if it has one.
    pub principal: Option<String>,
    /// Up to 64 keys of the keytab.
    pub keys: Vec<KeytabKey>,
    /// The latest refused login of each cause.
    pub refusals: Vec<RefusedLogin>,
}

/// A key in a keytab, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct KeytabKey {
    /// The service's principal.
    pub principal: String,
    /// The key version number.
    pub version: u32,
    /// Its supported encryption types.
    pub ciphers: Vec<String>,
}

/// The latest Kerberos login that a namenode refused for one cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RefusedLogin {
    /// The kind of mistake.
    pub cause: RefusalCause,
    /// The error. It may quote an unauthenticated client.
    pub message: String,
    /// The client's address.
    pub client: String,
    /// The number of such refusals since the namenode started, or its keytab or the settings changed.
    pub count: u64,
    /// The time of the refusal on the namenode's clock.
    pub last_seen_ms: u64,
}

/// Why a Kerberos login was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RefusalCause {
    /// The ticket is for another service principal.
    WrongPrincipal,
    /// The keytab lacks the ticket's key.
    KeyVersion,
    /// The clocks differ by more than five minutes.
    ClockSkew,
    /// The ticket's encryption type is not supported.
    Cipher,
    /// No rule maps the client's principal.
    Unmapped,
    /// The client's realm is not listed.
    Realm,
    /// The principal maps to a superuser who does not list it.
    Superuser,
    /// Any other cause.
    Other,
}

#[expect(
    clippy::missing_errors_doc,
    reason = "each needs a superuser, and fails with the namenode's reason"
)]
impl Client {
    /// Allows Kerberos logins, and replaces all earlier settings. Hadoop tokens must be allowed first.
    pub async fn allow_kerberos(&self, settings: KerberosSettings) -> Result<(), ClientError> {
        let change = Change::AllowKerberos(wire::KerberosSettings {
            realms: settings.realms,
            rules: settings.rules,
            protections: settings.protections.iter().map(|it| it.to_wire().into()).collect(),
            token_renew_interval_ms: settings.token_renew_interval_ms,
            token_max_lifetime_ms: settings.token_max_lifetime_ms,
        });
        self.metadata().manage("allow Kerberos", change).await.map(drop)
    }

    /// Returns the Kerberos settings, the proxy rules and the namenodes' keytabs.
    pub async fn kerberos_status(&self) -> Result<KerberosStatus, ClientError> {
        Ok(self.query_kerberos("").await?.into())
    }

    /// Returns the user as whom `principal` would log in, or why its login would be refused.
    pub async fn map_principal(
        &self,
        principal: &str,
    ) -> Result<Result<String, String>, ClientError> {
        if principal.is_empty() {
            return Ok(Err("the principal is empty".to_owned()));
        }
        let response = self.query_kerberos(principal).await?;
        Ok(unless_zero(response.mapped_user).ok_or(response.mapping_refusal))
    }

    /// Lets `principal` log in as `user` even if that user is a superuser. A rule must still map it to `user`.
    pub async fn add_principal(&self, user: &str, principal: &str) -> Result<(), ClientError> {
        let add = vec![principal.to_owned()];
        let change = wire::SetPrincipals { user: user.to_owned(), add, remove: Vec::new() };
        self.metadata().manage("add a principal", Change::SetPrincipals(change)).await.map(drop)
    }

    /// Reverses [`add_principal`](Self::add_principal).
    pub async fn remove_principal(&self, user: &str, principal: &str) -> Result<(), ClientError> {
        let remove = vec![principal.to_owned()];
        let change = wire::SetPrincipals { user: user.to_owned(), add: Vec::new(), remove };
        self.metadata().manage("remove a principal", Change::SetPrincipals(change)).await.map(drop)
    }

    /// Creates or replaces the rule of a proxy user. No rule lets it act for a superuser.
    pub async fn set_proxy(&self, rule: ProxyRule) -> Result<(), ClientError> {
        let ProxyRule { user, hosts, groups, users } = rule;
        let change = Change::SetProxy(wire::ProxyRule { user, hosts, groups, users });
        self.metadata().manage("set a proxy rule", change).await.map(drop)
    }

    /// Deletes the rule of a proxy user. This applies from its next call.
    pub async fn delete_proxy(&self, user: &str) -> Result<(), ClientError> {
        let change = Change::DeleteProxy(user.to_owned());
        self.metadata().manage("delete a proxy rule", change).await.map(drop)
    }

    /// Exchanges an HTTP client's Kerberos ticket for keys. Only gateways may call it.
    #[doc(hidden)]
    pub async fn kerberos_sign_in(
        &self,
        mut request: wire::KerberosSignInRequest,
    ) -> Result<wire::KerberosSignInResponse, ClientError> {
        request.attempt = self.metadata().seams.random.next_id().to_vec().into();
        self.metadata().query("log in", &method::KERBEROS_SIGN_IN, request).await
    }

    async fn query_kerberos(
        &self,
        principal: &str,
    ) -> Result<wire::KerberosStatusResponse, ClientError> {
        let request = wire::KerberosStatusRequest { principal: principal.to_owned() };
        self.metadata().query("Kerberos status", &method::KERBEROS_STATUS, request).await
    }
}

impl RpcProtection {
    fn to_wire(self) -> wire::RpcProtection {
        match self {
            Self::Authentication => wire::RpcProtection::Authentication,
            Self::Integrity => wire::RpcProtection::Integrity,
            Self::Privacy => wire::RpcProtection::Privacy,
        }
    }
}

impl fmt::Display for RpcProtection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Authentication => "authentication",
            Self::Integrity => "integrity",
            Self::Privacy => "privacy",
        })
    }
}

impl From<wire::KerberosSettings> for KerberosSettings {
    fn from(settings: wire::KerberosSettings) -> Self {
        let mut protections =
            vec![RpcProtection::Authentication, RpcProtection::Integrity, RpcProtection::Privacy];
        protections.retain(|level| settings.protections().any(|it| it == level.to_wire()));
        Self {
            realms: settings.realms,
            rules: settings.rules,
            protections,
            token_renew_interval_ms: settings.token_renew_interval_ms,
            token_max_lifetime_ms: settings.token_max_lifetime_ms,
        }
    }
}

impl From<wire::KerberosRefusal> for RefusedLogin {
    fn from(refusal: wire::KerberosRefusal) -> Self {
        let cause = match refusal.cause() {
            Cause::WrongPrincipal => RefusalCause::WrongPrincipal,
            Cause::KeyVersion => RefusalCause::KeyVersion,
            Cause::ClockSkew => RefusalCause::ClockSkew,
            Cause::Cipher => RefusalCause::Cipher,
            Cause::Unmapped => RefusalCause::Unmapped,
            Cause::Realm => RefusalCause::Realm,
            Cause::Superuser => RefusalCause::Superuser,
            Cause::Other => RefusalCause::Other,
        };
        let wire::KerberosRefusal { message, client, count, last_seen_ms, .. } = refusal;
        Self { cause, message, client, count, last_seen_ms }
    }
}

impl From<wire::KerberosStatusResponse> for KerberosStatus {
    fn from(status: wire::KerberosStatusResponse) -> Self {
        let proxies = status.proxies.into_iter().map(|rule| {
            let wire::ProxyRule { user, hosts, groups, users } = rule;
            ProxyRule { user, hosts, groups, users }
        });
        let namenodes = status.members.into_iter().filter_map(|member| {
            let report = member.report?;
            let keys = report.keys.into_iter().map(|key| {
                let wire::KeytabKey { principal, version, cipher } = key;
                let ciphers = cipher.split(',').map(|it| it.trim().to_owned()).collect();
                KeytabKey { principal, version, ciphers }
            });
            Some(KerberosNamenode {
                address: member.address,
                time_ms: report.wall_ms,
                keytab: unless_zero(report.keytab),
                problem: unless_zero(report.problem),
                principal: unless_zero(report.principal),
                keys: keys.collect(),
                refusals: report.refusals.into_iter().map(Into::into).collect(),
            })
        });
        Self {
            settings: status.settings.map(Into::into),
            proxies: proxies.collect(),
            namenodes: namenodes.collect(),
            tokens: status.tokens,
        }
    }
}
