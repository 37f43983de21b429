//! The calls that enroll servers and manage a secured cluster. The [`guard`](crate::rpc::entry::guard)
//! has checked each caller.

mod delegation;
mod encryption;
mod kerberos;
mod logins;
mod manage;
mod s3;
mod sessions;
mod status;

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::security::{SESSION_LIFETIME, ServerRole, short_id};
use doldam_proto::wire::security_service_server::SecurityService;
use doldam_proto::wire::{self, Grant};
use tonic::{Request, Response, Status};
use tracing::info;

pub(in crate::rpc) use self::logins::Logins;
use super::report::Reports;
use crate::audit::AuditLog;
use crate::callers::{PresentedKey, User};
use crate::driver::Driver;
use crate::engine::records::security;
use crate::metrics::Method;
use crate::role::Role;
use crate::rpc::admin::security_service::manage::SecurityAdmin;
use crate::rpc::client::tokens::BlockTokens;
use crate::rpc::entry::guard::{Invitation, Server};
use crate::rpc::responder::Responder;
use crate::rpc::service::service;
use crate::rpc::{Leader, Parts, check_text};

/// The maximum number of users in one response. Each user is sent with all of their groups and keys.
const USERS_PER_PAGE: usize = 200;
const TOKEN_LIFETIME_MAX: Duration = Duration::from_hours(366 * 24);
const LOGIN_ENDED: &str = "the Kerberos login has ended; log in again";

/// Implements the gRPC `SecurityService`.
pub(in crate::rpc) struct SecurityApi {
    driver: Driver,
    role: Arc<Role>,
    audit: Option<Arc<AuditLog>>,
    responder: Arc<Responder>,
    tokens: Arc<BlockTokens>,
    reports: Arc<Reports>,
    logins: Arc<Logins>,
    security_admin: SecurityAdmin,
}

impl SecurityApi {
    pub(in crate::rpc) fn new(leader: &Leader, parts: &Parts) -> Self {
        Self {
            driver: leader.driver.clone(),
            role: Arc::clone(&leader.role),
            audit: leader.audit.clone(),
            responder: Arc::clone(&parts.responder),
            tokens: Arc::clone(&parts.tokens),
            reports: Arc::clone(&parts.reports),
            logins: Arc::clone(&parts.logins),
            security_admin: SecurityAdmin::new(leader, parts),
        }
    }
}

/// Returns the caller's identity that the guard stored in the request.
fn checked<T: Clone + Send + Sync + 'static, Q>(request: &Request<Q>) -> Result<T, FsError> {
    let unchecked = || FsError::Internal { what: "the caller was not checked".to_owned() };
    request.extensions().get().cloned().ok_or_else(unchecked)
}

fn invalid(field: &str, why: &str) -> FsError {
    FsError::InvalidArgument { field: field.to_owned(), why: why.to_owned() }
}

/// Returns the error for a key that cannot be checked, because this namenode has stopped leading.
fn no_state() -> FsError {
    FsError::Unavailable { why: "the namenode cannot read its metadata now".to_owned() }
}

service!(
    impl SecurityService for SecurityApi {
        async fn enroll(
            &self,
            request: Request<wire::EnrollRequest>,
        ) -> Result<Response<Grant>, Status> {
            let begun = self.audit.as_ref().filter(|_| request.get_ref().locked.is_some()).map(|audit| {
                let about = vec!["unlock data directories".to_owned(), request.get_ref().address.clone()];
                (audit, audit.begin(Method::Enroll, request.metadata(), request.extensions(), &[&about]))
            });
            let answer = async {
                let (Invitation(role, hash), mut request) = (checked(&request)?, request.into_inner());
                if role == ServerRole::Datanode {
                    self.security_admin.disks.check_enrollment(&request).await?;
                } else {
                    request.locked = None;
                }
                let address = request.address.clone();
                let grant = self.role.security.enroll(&self.driver, role, hash, request).await?;
                info!(role = role.name(), address, "a server enrolled");
                Ok(Grant { namenodes: self.role.namenodes(), ..grant })
            };
            self.responder.answer_audited(Method::Enroll, begun, answer).await
        }

        async fn sync(&self, request: Request<wire::SyncRequest>) -> Result<Response<Grant>, Status> {

            let answer = async {
                let Server(server) = checked(&request)?;
                let grant =
                    self.role.security.sync(&self.driver, &server.key_id, request.into_inner()).await?;
                self.security_admin.disks.follow(grant.encryption()).await?;
                Ok(Grant { namenodes: self.role.namenodes(), ..grant })
            };
            self.responder.answer(Method::Sync, answer).await
        }

        async fn who_am_i(
            &self,
            request: Request<wire::WhoAmIRequest>,
        ) -> Result<Response<wire::WhoAmIResponse>, Status> {
            let answer = async {
                let User { caller, key_expires_ms, has_token } = checked(&request)?;
                let key = request.extensions().get::<PresentedKey>();
                let kerberos = key.and_then(|key| key.kerberos.as_deref());
                if request.get_ref().from_url && !has_token && kerberos.is_none() {
                    let id = short_id(checked::<PresentedKey, _>(&request)?.hash.as_bytes());
                    self.role.security.note_exposed_key(&caller.user, &id);
                }
                // Gateways show the cluster's state to superusers, which a token must not see.
                let user = caller.user;
                let groups = caller.groups;
                let superuser = caller.superuser && !has_token;
                let required = self.role.security.is_required();
                Ok(wire::WhoAmIResponse {
                    user,
                    groups,
                    superuser,
                    key_expires_ms,
                    required,
                    principal: kerberos.map_or_default(|login| login.principal.clone()),
                    real_user: kerberos.and_then(|login| login.real_user.clone()).unwrap_or_default(),
                })
            };
            self.responder.answer(Method::WhoAmI, answer).await
        }

        async fn derive_key(
            &self,
            request: Request<wire::DeriveKeyRequest>,
        ) -> Result<Response<wire::DeriveKeyResponse>, Status> {
            let answer = async {
                let lifetime = Duration::from_millis(request.get_ref().lifetime_ms);
                self.logins.derive_key(checked(&request)?, checked(&request)?, lifetime).await
            };
            self.responder.answer(Method::DeriveKey, answer).await
        }

        async fn s3_key(
            &self,
            request: Request<wire::S3KeyRequest>,
        ) -> Result<Response<wire::S3KeyResponse>, Status> {
            let answer = async {
                let user = checked(&request)?;
                self.logins.s3_key(&user, checked(&request)?, request.get_ref()).await
            };
            self.responder.answer(Method::S3Key, answer).await
        }

        async fn start_session(
            &self,
            request: Request<wire::SessionRequest>,
        ) -> Result<Response<wire::SessionResponse>, Status> {
            self.responder.answer(Method::StartSession, self.logins.set_session(request, SESSION_LIFETIME)).await
        }

        async fn end_session(
            &self,
            request: Request<wire::SessionRequest>,
        ) -> Result<Response<wire::SessionResponse>, Status> {
            self.responder.answer(Method::EndSession, self.logins.set_session(request, Duration::ZERO)).await
        }

        async fn sign_in(
            &self,
            request: Request<wire::SignInRequest>,
        ) -> Result<Response<wire::SignInResponse>, Status> {
            self.logins.sign_in(request).await
        }

        async fn kerberos_sign_in(
            &self,
            request: Request<wire::KerberosSignInRequest>,
        ) -> Result<Response<wire::KerberosSignInResponse>, Status> {
            self.logins.kerberos_sign_in(request).await
        }

        async fn kerberos_status(
            &self,
            request: Request<wire::KerberosStatusRequest>,
        ) -> Result<Response<wire::KerberosStatusResponse>, Status> {
            let answer = self.security_admin.kerberos_status(&request.get_ref().principal);
            self.responder.answer(Method::KerberosStatus, answer).await
        }

        async fn renew_token(
            &self,
            request: Request<wire::RenewTokenRequest>,
        ) -> Result<Response<wire::RenewTokenResponse>, Status> {
            let answer = async {
                let User { caller, .. } = checked(&request)?;
                Ok(wire::RenewTokenResponse {
                    token: self.tokens.renew_token(&caller, &request.get_ref().token)?,
                })
            };
            self.responder.answer(Method::RenewToken, answer).await
        }

        async fn totals(
            &self,
            _request: Request<wire::ReportRequest>,
        ) -> Result<Response<wire::ReportResponse>, Status> {
            let answer = async {
                // Every user may call this, so it names no datanodes, users or paths.
                let mut report = self.reports.report().await?;
                (report.datanodes, report.refused, report.replaced) = Default::default();
                (report.blocking_files, report.audit_failure, report.backups) = Default::default();
                if let Some(erasure) = &mut report.erasure {
                    (erasure.blocked, erasure.last_failure) = Default::default();
                }
                if let Some(files) = &mut report.open_files {
                    (files.holders, files.under_replicated_paths) = Default::default();
                }
                Ok(report)
            };
            self.responder.answer(Method::Report, answer).await
        }

        async fn security_status(
            &self,
            _request: Request<wire::SecurityStatusRequest>,
        ) -> Result<Response<wire::SecurityStatusResponse>, Status> {
            self.responder.answer(Method::SecurityStatus, self.security_admin.security_status()).await
        }

        async fn list_users(
            &self,
            request: Request<wire::ListUsersRequest>,
        ) -> Result<Response<wire::ListUsersResponse>, Status> {
            let after = &request.get_ref().start_after;
            let answer = async {
                check_text("start_after", after)?;
                let users =
                    self.driver.read(|tables| Ok(security::users(tables, after, USERS_PER_PAGE)?));
                Ok(wire::ListUsersResponse { users: users.await? })
            };
            self.responder.answer(Method::ListUsers, answer).await
        }

        async fn manage(
            &self,
            request: Request<wire::ManageRequest>,
        ) -> Result<Response<wire::ManageResponse>, Status> {
            let begun = self.audit.as_ref().map(|audit| {
                let about =
                    request.get_ref().change.iter().flat_map(manage::describe).collect::<Vec<_>>();
                (
                    audit,
                    audit.begin(Method::Manage, request.metadata(), request.extensions(), &[&about]),
                )
            });
            let answer = async {
                let User { caller, .. } = checked(&request)?;
                sessions::check_change(&request)?;
                self.security_admin.manage(caller, request.into_inner()).await
            };
            self.responder.answer_audited(Method::Manage, begun, answer).await
        }
    }
);
