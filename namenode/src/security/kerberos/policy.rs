//! Decides as which user a principal may act. Tickets, sign-ins and delegation tokens all pass [`Policy::admit`] on
//! every call, so a change of a user or a rule applies immediately. A Hadoop connection reuses the result for its
//! ticket until a [security record](crate::engine::records::security) changes, so it must depend on nothing else.

use std::collections::BTreeMap;

use bytes::Bytes;
use doldam_kerberos::{Cause as TicketCause, Error, Principal, Protection, Rules};
use doldam_proto::FsError;
use doldam_proto::account::check_account;
use doldam_proto::security::NAMENODE_USER;
use doldam_proto::wire::kerberos_refusal::Cause;
use doldam_proto::wire::{KerberosSettings, RpcProtection, UserRecord};
use doldam_runtime::limit::Limit;
use parking_lot::RwLock;

use super::proxy;
use crate::callers::{NOT_COVERED, proxy_refusal};
use crate::engine::records::security;
use crate::engine::tables::{StoreError, Tables};

const REALMS_MAX: usize = 32;
const RULES_BYTES_MAX: usize = 32 << 10;
const MAPPINGS_MAX: Limit = Limit::new("namenode.mapped_principals", 8192);
const DAY_MS: u64 = 24 * 3_600_000;

/// Why a principal may not act.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Denial {
    #[error("{1}")]
    Login(Cause, String),
    /// The login is valid, but not for the requested user.
    #[error(transparent)]
    Proxy(FsError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<Error> for Denial {
    fn from(error: Error) -> Self {
        let cause = match error.cause() {
            TicketCause::WrongPrincipal => Cause::WrongPrincipal,
            TicketCause::KeyVersion | TicketCause::Integrity => Cause::KeyVersion,
            TicketCause::Skew => Cause::ClockSkew,
            TicketCause::Cipher => Cause::Cipher,
            TicketCause::Unmapped => Cause::Unmapped,
            TicketCause::Realm => Cause::Realm,
            _ => Cause::Other,
        };
        Self::Login(cause, error.to_string())
    }
}

/// The user as whom a principal acts. The last two fields are as in [`KerberosUser`](crate::callers::KerberosUser).
#[derive(Debug, Default)]
pub(crate) struct Admitted {
    pub(crate) user: UserRecord,
    pub(crate) real_user: Option<String>,
    pub(crate) proxy_groups: Option<Vec<String>>,
}

/// The stored settings, with their rules compiled.
pub(crate) struct Policy {
    pub(super) hash: Bytes,
    pub(crate) settings: KerberosSettings,
    /// An error only if another release accepted rules that this one does not.
    rules: Result<Rules, Error>,
    /// The users of the principals that have logged in.
    mappings: RwLock<BTreeMap<String, String>>,
}

/// Takes what `settings` omit from those that applied `before` Kerberos was denied.
pub(crate) fn resume(settings: KerberosSettings, before: KerberosSettings) -> KerberosSettings {
    fn or<T: Default + PartialEq>(given: T, before: T) -> T {
        if given == T::default() { before } else { given }
    }
    KerberosSettings {
        realms: settings.realms,
        rules: or(settings.rules, before.rules),
        protections: or(settings.protections, before.protections),
        token_renew_interval_ms: or(
            settings.token_renew_interval_ms,
            before.token_renew_interval_ms,
        ),
        token_max_lifetime_ms: or(settings.token_max_lifetime_ms, before.token_max_lifetime_ms),
    }
}

/// Validates an administrator's settings, and fills in the defaults.
pub(crate) fn complete(mut settings: KerberosSettings) -> Result<KerberosSettings, FsError> {
    let invalid = |field: &str, why| FsError::InvalidArgument { field: field.to_owned(), why };
    if !(1..=REALMS_MAX).contains(&settings.realms.len()) {
        return Err(invalid("realms", format!("expected 1 to {REALMS_MAX}")));
    }
    let is_bad = |realm: &&String| {
        realm.contains([',', ' ', '*']) || format!("a@{realm}").parse::<Principal>().is_err()
    };
    if let Some(realm) = settings.realms.iter().find(is_bad) {
        let shown = &realm[..realm.floor_char_boundary(64)];
        return Err(invalid("realm", format!("{shown:?} is not a name such as EXAMPLE.COM")));
    }
    if settings.rules.len() > RULES_BYTES_MAX {
        return Err(invalid("rules", format!("they exceed {RULES_BYTES_MAX} bytes")));
    }
    if settings.rules.is_empty() {
        "DEFAULT".clone_into(&mut settings.rules);
    }
    // A member with an earlier release would refuse all logins if the stored rules had a comment.
    settings.rules = Rules::parse(&settings.rules, &settings.realms[0])
        .map_err(|bad| invalid("rules", bad.to_string()))?
        .plain_text();
    if settings.rules.is_empty() {
        return Err(invalid("rules", "there are none, or all are commented out".to_owned()));
    }
    if settings.protections.is_empty() {
        settings.push_protections(RpcProtection::Privacy);
    }
    settings.protections.sort_unstable();
    settings.protections.dedup();
    if protections(&settings).len() != settings.protections.len() {
        return Err(invalid(
            "protection",
            "expected authentication, integrity or privacy".to_owned(),
        ));
    }
    for (duration_ms, default_ms) in [
        (&mut settings.token_renew_interval_ms, DAY_MS),
        (&mut settings.token_max_lifetime_ms, 7 * DAY_MS),
    ] {
        if *duration_ms > 366 * DAY_MS {
            return Err(invalid("token lifetime", "must be at most 366d".to_owned()));
        }
        if *duration_ms == 0 {
            *duration_ms = default_ms;
        }
    }
    Ok(settings)
}

/// Returns the protection levels of `settings`, strongest first.
pub(crate) fn protections(settings: &KerberosSettings) -> Vec<Protection> {
    let known = settings.protections().filter_map(|level| match level {
        RpcProtection::Unspecified => None,
        RpcProtection::Authentication => Some(Protection::Authentication),
        RpcProtection::Integrity => Some(Protection::Integrity),
        RpcProtection::Privacy => Some(Protection::Privacy),
    });
    let mut levels: Vec<Protection> = known.collect();
    levels.sort_unstable_by(|a, b| b.cmp(a));
    levels
}

impl Policy {
    pub(super) fn new(settings: KerberosSettings) -> Self {
        Self {
            hash: security::settings_hash(&settings),
            rules: Rules::parse(
                &settings.rules,
                settings.realms.first().map_or("", String::as_str),
            ),
            settings,
            mappings: RwLock::default(),
        }
    }

    /// Returns the user whom `name` means. It is a principal, or already a user's name.
    pub(crate) fn short_name(&self, name: &str) -> Result<String, Denial> {
        let user = if name.contains('@') {
            self.rules.as_ref().map_err(Clone::clone)?.map(&name.parse()?)?
        } else {
            name.to_owned()
        };
        let why = match check_account(&user) {
            Err(bad) => bad.to_string(),
            Ok(()) if user.contains('/') || matches!(user.as_str(), "." | "..") => {
                "it must be usable as a directory name".to_owned()
            }
            Ok(()) if user == NAMENODE_USER => "it is reserved".to_owned(),
            Ok(()) => return Ok(user),
        };
        let shown = &name[..name.floor_char_boundary(256)];
        Err(Denial::Login(
            Cause::Unmapped,
            format!("{shown:?} does not map to a valid user name: {why}"),
        ))
    }

    fn user_of(&self, principal: &str) -> Result<String, Denial> {
        if let Some(user) = self.mappings.read().get(principal) {
            return Ok(user.clone());
        }
        let parsed: Principal = principal.parse()?;
        if !self.settings.realms.iter().any(|realm| realm == parsed.realm()) {
            let why = format!(
                "the realm of {principal} is not accepted; see `doldam admin security status`"
            );
            return Err(Denial::Login(Cause::Realm, why));
        }
        let user = self.short_name(principal)?;
        let mut mappings = self.mappings.write();
        if mappings.len() >= MAPPINGS_MAX.get() {
            mappings.clear();
        }
        mappings.insert(principal.to_owned(), user.clone());
        Ok(user)
    }

    /// Checks that `principal` may log in, and act for `do_as` from the address `peer`. A delegation token has no
    /// `peer`, because its tasks run anywhere.
    pub(crate) fn admit(
        &self,
        tables: &dyn Tables,
        principal: &str,
        do_as: Option<&str>,
        peer: Option<&str>,
    ) -> Result<Admitted, Denial> {
        let name = self.user_of(principal)?;
        let user = usable(tables, &name)?
            .map_err(|state| Denial::Login(Cause::Other, format!("the user {name} {state}")))?;
        if user.superuser && !user.principals.iter().any(|listed| listed == principal) {
            let why = format!(
                "{principal} maps to the superuser {name}, who does not list this principal; if that is intended, an \
                 administrator can run `doldam admin user add-principal`"
            );
            return Err(Denial::Login(Cause::Superuser, why));
        }
        let other = do_as.filter(|it| *it != principal).map(|it| self.short_name(it)).transpose();
        match other
            .map_err(|bad| Denial::Proxy(proxy_refusal(&name, "this user", &bad.to_string())))?
        {
            Some(other) if other != name => impersonate(tables, name, &other, peer),
            _ => Ok(Admitted { user, ..Admitted::default() }),
        }
    }
}

/// Returns the user `name`, or the state that locks that user out.
///
/// Active Directory issues tickets for any spelling of an account. So a name without a record of its own shares the
/// state of those that differ from it only in case.
fn usable(tables: &dyn Tables, name: &str) -> Result<Result<UserRecord, String>, StoreError> {
    if let Some(user) = security::user(tables, name)? {
        return Ok(if user.disabled { Err("is disabled".to_owned()) } else { Ok(user) });
    }
    Ok(match security::locked_namesake(tables, name)? {
        None => Ok(UserRecord { name: name.to_owned(), ..UserRecord::default() }),
        Some(other) if other.name == name => Err("was deleted".to_owned()),
        Some(other) => Err(format!(
            "differs only in case from {}, who {}; if they are different people, an administrator can run \
             `doldam admin user create`",
            other.name,
            if other.disabled { "is disabled" } else { "was deleted" }
        )),
    })
}

fn impersonate(
    tables: &dyn Tables,
    real_user: String,
    name: &str,
    peer: Option<&str>,
) -> Result<Admitted, Denial> {
    let refuse = |why: &str| Denial::Proxy(proxy_refusal(&real_user, name, why));
    let rule = security::proxy(tables, &real_user)?;
    let rule =
        rule.ok_or_else(|| refuse("there is no proxy rule; see `doldam admin proxy set`"))?;
    if let Some(peer) = peer.filter(|peer| !proxy::allows_host(&rule, peer)) {
        let host = proxy::host_of(peer).map_or("of this client".to_owned(), |it| it.to_string());
        return Err(refuse(&format!("the proxy rule does not list the host {host}")));
    }
    let user = usable(tables, name)?.map_err(|state| refuse(&format!("that user {state}")))?;
    if user.superuser {
        return Err(refuse("no proxy user can act for a superuser"));
    }
    let proxy_groups = (!proxy::allows_user(&rule, &user)).then_some(rule.groups);
    if proxy_groups.as_ref().is_some_and(Vec::is_empty) {
        return Err(refuse(NOT_COVERED));
    }
    Ok(Admitted { user, real_user: Some(real_user), proxy_groups })
}
