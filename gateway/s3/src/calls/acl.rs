//! S3's ACLs: shows a file's permissions as grants, and sets canned ACLs.

use axum::body::Body;
use axum::http::StatusCode;
use doldam_client::{AclKind, AclScope, Permissions};
use doldam_proto::object::ObjectPath;
use doldam_proto::wire::CannedAcl;
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::version_command::Change as VersionChange;

use super::{Call, Reply, empty};
use crate::error::{Code, S3Error, not_implemented};
use crate::version;
use crate::xml::Document;

const GROUPS: &str = "http://acs.amazonaws.com/groups/global/";
const RIGHTS: [(u32, &str); 2] = [(4, "READ"), (2, "WRITE")];

/// Returns the permissions of a new directory. What a default ACL grants to users and groups still applies.
pub(super) fn directory_mode(canned: CannedAcl) -> Option<Permissions> {
    let (mode, umask) = match canned {
        CannedAcl::Unspecified => return None,
        CannedAcl::Private | CannedAcl::BucketOwnerRead | CannedAcl::BucketOwnerFullControl => {
            (0o770, 0o070)
        }
        CannedAcl::Read => (0o775, 0o020),
        CannedAcl::ReadWrite => (0o777, 0),
    };
    Permissions::new(mode).map(|mode| mode.with_umask(umask))
}

impl Call<'_> {
    /// Whether the cluster is secured, and lets anonymous clients read the bucket.
    pub(super) async fn is_public(&self) -> Result<bool, S3Error> {
        if !self.user.is_authenticated {
            return Ok(false);
        }
        match self.client().bucket_settings(&self.name.bucket).await {
            Err(error) if error.is_not_found() && self.name.key.is_empty() => Ok(false),
            settings => Ok(settings?.is_public()),
        }
    }

    /// Reads the header `x-amz-acl`. Refuses an ACL that would not have its effect.
    pub(super) async fn canned_acl(&self) -> Result<CannedAcl, S3Error> {
        let is_secured = self.user.is_authenticated;
        let canned = match self.header("x-amz-acl")?.unwrap_or_default() {
            "" => return Ok(CannedAcl::Unspecified),
            "private" => return Ok(CannedAcl::Private),
            "bucket-owner-read" => return Ok(CannedAcl::BucketOwnerRead),
            "bucket-owner-full-control" => return Ok(CannedAcl::BucketOwnerFullControl),
            "public-read-write" if is_secured => {
                return Err(Code::AccessDenied.because(
                    "a secured cluster allows no public writes; use a presigned URL or form",
                ));
            }
            "public-read" if is_secured && !self.is_public().await? => {
                return Err(Code::AccessDenied.because(
                    "public reads need a superuser's `doldam public allow` for the bucket",
                ));
            }
            "authenticated-read" if self.is_public().await? => {
                return Err(not_implemented("the ACL authenticated-read in a public bucket"));
            }
            "public-read" | "authenticated-read" => CannedAcl::Read,
            "public-read-write" => CannedAcl::ReadWrite,
            other => return Err(not_implemented(&format!("the ACL {other:?}"))),
        };
        self.user.scope.check_sharing().map(|()| canned)
    }

    pub(super) async fn set_acl(&self, body: &mut Body) -> Reply {
        let (document, _memory) = self.read_document(body, "AccessControlPolicy", false).await?;
        self.open_named(false, false).await?;
        let canned = self.canned_acl().await?;
        if document.is_some() || canned == CannedAcl::Unspecified {
            return Err(not_implemented("ACL documents; use a canned ACL, or `doldam setfacl`"));
        }
        if version::stored(&self.name.key, self.version)?.is_some() {
            self.change_version(VersionChange::SetAcl(canned.into())).await?;
        } else {
            self.client().change_object(self.name.clone(), Change::SetAcl(canned.into())).await?;
        }
        Ok(empty(StatusCode::OK))
    }

    pub(super) async fn get_acl(&self) -> Reply {
        self.open_named(false, false).await?;
        let path = ObjectPath::of(&version::readable(&self.name, self.version)?)?.path;
        let status = self.client().stat(&path).await?;
        let acl = self.client().acl_of(path.as_str(), &status).await?;
        let all = if !self.user.is_authenticated || self.is_public().await? {
            "AllUsers"
        } else {
            "AuthenticatedUsers"
        };
        let of_all = acl.mode_bits() & 7;
        let mut document = Document::new("AccessControlPolicy");
        document.user("Owner", &status.owner).element("AccessControlList", |list| {
            for (bit, permission) in RIGHTS.into_iter().filter(|(bit, _)| of_all & bit != 0) {
                let group =
                    if bit == 2 && self.user.is_authenticated { "AuthenticatedUsers" } else { all };
                list.element("Grant", |grant| {
                    grant
                        .grantee("Group", |it| _ = it.field("URI", format_args!("{GROUPS}{group}")))
                        .field("Permission", permission);
                });
            }
            add_grant(list, &status.owner, "FULL_CONTROL");
            for entry in acl.entries().iter().filter(|it| it.scope == AclScope::Access) {
                let rights = acl.effective_rights(entry);
                let (id, rights) = match (entry.kind, entry.name.as_str()) {
                    (AclKind::User, "") | (AclKind::Mask | AclKind::Other, _) => continue,
                    (AclKind::User, name) => (name.to_owned(), rights),
                    (AclKind::Group, "") => (format!("group:{}", status.group), rights & !of_all),
                    (AclKind::Group, name) => (format!("group:{name}"), rights),
                };
                for (_, permission) in RIGHTS.into_iter().filter(|(bit, _)| rights & bit != 0) {
                    add_grant(list, &id, permission);
                }
            }
        });
        Ok(document.into_response())
    }
}

fn add_grant(list: &mut Document, id: &str, permission: &str) {
    list.element("Grant", |grant| {
        grant
            .grantee("CanonicalUser", |it| _ = it.field("ID", id).field("DisplayName", id))
            .field("Permission", permission);
    });
}
