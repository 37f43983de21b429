//! What the credentials of a request allow, in addition to the permissions of their user.

use doldam_proto::path::{SNAPSHOT_DIR, is_moment_name};
use doldam_proto::security::s3_key::scope_of;
use doldam_proto::wire::{ObjectName, S3Grant};

use crate::error::{Code, S3Error};
use crate::operation::Operation;

#[derive(Debug)]
pub(crate) enum Scope {
    Unlimited,
    /// An anonymous request to a public bucket.
    Public,
    /// Temporary credentials.
    Granted(Vec<S3Grant>),
}

/// Whether `text` matches a `pattern` that may end with `*`.
fn matches(pattern: &str, text: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == text, |start| text.starts_with(start))
}

fn is_in_history(key: &str) -> bool {
    key.split('/').skip_while(|name| *name != SNAPSHOT_DIR).any(is_moment_name)
}

impl Scope {
    /// Reads a session token, which is empty for permanent credentials.
    pub(crate) fn of_token(token: &str, now_ms: u64) -> Result<Self, S3Error> {
        match scope_of(token) {
            _ if token.is_empty() => Ok(Self::Unlimited),
            Some(scope) if now_ms < scope.expires_ms => Ok(Self::Granted(scope.grants)),
            Some(_) => Err(Code::ExpiredToken.because("the temporary credentials have expired")),
            None => Err(Code::InvalidToken
                .because("the session token is not one of Doldam's; unset AWS_SESSION_TOKEN")),
        }
    }

    /// Checks that `operation` is allowed on the object or bucket `name`. `prefix` is the parameter of a listing.
    pub(crate) fn check(
        &self,
        operation: Operation,
        name: &ObjectName,
        prefix: &str,
    ) -> Result<(), S3Error> {
        self.check_action(operation, action(operation), name, prefix)
    }

    /// Like [`check`](Self::check), for a request that names a version.
    pub(crate) fn check_version(
        &self,
        operation: Operation,
        name: &ObjectName,
    ) -> Result<(), S3Error> {
        if matches!(self, Self::Public) {
            return Err(Code::AccessDenied.because("anonymous clients cannot read versions"));
        }
        let is_lock =
            action(operation).ends_with("Retention") || action(operation).ends_with("Hold");
        let of_version =
            action(operation).replacen("Object", "ObjectVersion", usize::from(!is_lock));
        self.check_action(operation, &of_version, name, "")
    }

    pub(crate) fn may_bypass_governance(&self, name: &ObjectName) -> bool {
        self.check_action(Operation::DeleteObject, "BypassGovernanceRetention", name, "").is_ok()
    }

    fn check_action(
        &self,
        operation: Operation,
        action: &str,
        name: &ObjectName,
        prefix: &str,
    ) -> Result<(), S3Error> {
        use Operation::{
            GetObject, GetObjectAttributes, HeadBucket, HeadObject, ListMultipartUploads,
            ListObjectVersions, ListObjects, ListObjectsV2,
        };
        let grants = match (self, operation) {
            (Self::Unlimited, _)
            | (
                Self::Public,
                GetObject
                | HeadObject
                | GetObjectAttributes
                | HeadBucket
                | ListObjects
                | ListObjectsV2
                | Operation::GetBucketLocation,
            ) => return Ok(()),
            (Self::Public, _) => {
                return Err(
                    Code::AccessDenied.because("anonymous clients can only read and list objects")
                );
            }
            (Self::Granted(grants), _) => grants,
        };
        if operation == Operation::PutBucketLifecycle {
            let why = "temporary credentials cannot set lifecycle rules, which would outlast them";
            return Err(Code::AccessDenied.because(why));
        }
        let ObjectName { bucket, key } = name;
        let path = if key.is_empty() { bucket.clone() } else { format!("{bucket}/{key}") };
        if is_in_history(key) || is_in_history(prefix) {
            let why = "temporary credentials cannot read history, which has what was deleted before they were issued";
            return Err(Code::AccessDenied.because(why));
        }
        let is_listing = matches!(
            operation,
            ListObjects | ListObjectsV2 | ListObjectVersions | ListMultipartUploads
        );
        let any =
            |patterns: &[String], text: &str| patterns.iter().any(|pattern| matches(pattern, text));
        let action = action.to_ascii_lowercase();
        // The CLI's grants can name these two operations, which have no action of their own in a policy.
        let own_name = operation.name().to_ascii_lowercase();
        let is_head = matches!(operation, HeadBucket | HeadObject);
        let allows = |grant: &S3Grant| {
            // Each of a batch's keys is checked again.
            if operation == Operation::DeleteObjects {
                let start = format!("{bucket}/");
                return any(&grant.paths, &start)
                    || grant.paths.iter().any(|it| it.starts_with(&start));
            }
            (any(&grant.actions, &action) || (is_head && any(&grant.actions, &own_name)))
                && any(&grant.paths, &path)
                && (grant.prefixes.is_empty() || (is_listing && any(&grant.prefixes, prefix)))
        };
        if grants.iter().any(allows) {
            return Ok(());
        }
        Err(Code::AccessDenied
            .because(format!("the temporary credentials do not allow {} here", operation.name())))
    }

    /// Checks that a canned ACL may grant rights to all users. No session policy can allow that.
    pub(crate) fn check_sharing(&self) -> Result<(), S3Error> {
        match self {
            Self::Unlimited => Ok(()),
            Self::Public | Self::Granted(_) => Err(Code::AccessDenied
                .because("temporary credentials cannot make anything public; use permanent ones")),
        }
    }
}

/// Returns the action that a policy must allow for `operation`.
fn action(operation: Operation) -> &'static str {
    match operation {
        Operation::ListBuckets => "ListAllMyBuckets",
        Operation::HeadBucket | Operation::ListObjects | Operation::ListObjectsV2 => "ListBucket",
        Operation::ListObjectVersions => "ListBucketVersions",
        Operation::ListMultipartUploads => "ListBucketMultipartUploads",
        Operation::ListParts => "ListMultipartUploadParts",
        Operation::HeadObject | Operation::GetObjectAttributes => "GetObject",
        Operation::PostObject
        | Operation::CopyObject
        | Operation::CreateMultipartUpload
        | Operation::UploadPart
        | Operation::UploadPartCopy
        | Operation::CompleteMultipartUpload => "PutObject",
        Operation::DeleteBucketTagging => "PutBucketTagging",
        Operation::DeleteBucketCors => "PutBucketCors",
        Operation::GetBucketLifecycle => "GetLifecycleConfiguration",
        Operation::PutBucketLifecycle | Operation::DeleteBucketLifecycle => {
            "PutLifecycleConfiguration"
        }
        Operation::GetPublicAccessBlock => "GetBucketPublicAccessBlock",
        Operation::GetObjectLockConfiguration => "GetBucketObjectLockConfiguration",
        Operation::PutObjectLockConfiguration => "PutBucketObjectLockConfiguration",
        Operation::GetBucketEncryption => "GetEncryptionConfiguration",
        Operation::PutBucketEncryption | Operation::DeleteBucketEncryption => {
            "PutEncryptionConfiguration"
        }
        Operation::GetBucketReplication => "GetReplicationConfiguration",
        Operation::GetBucketAccelerate => "GetAccelerateConfiguration",
        Operation::GetBucketAnalytics => "GetAnalyticsConfiguration",
        Operation::GetBucketInventory => "GetInventoryConfiguration",
        Operation::GetBucketMetrics => "GetMetricsConfiguration",
        Operation::GetBucketIntelligentTiering => "GetIntelligentTieringConfiguration",
        other => other.name(),
    }
}

/// Returns the grants for the objects below `directory`, which has no final slash.
pub fn grants_below(directory: &str, is_read_only: bool) -> Vec<S3Grant> {
    let grant = |actions: &[&str], path: &str, prefix: Option<String>| S3Grant {
        actions: actions.iter().map(|it| (*it).to_owned()).collect(),
        paths: vec![path.to_owned()],
        prefixes: prefix.into_iter().collect(),
    };
    let below = format!("{directory}/*");
    let mut grants = vec![grant(
        &["getobject*", "listbucket*", "listmultipart*", "getbucketlocation"],
        &below,
        None,
    )];
    // File system clients first check that their directory is not a file.
    grants.push(grant(&["headobject"], directory, None));
    if !is_read_only {
        grants.push(grant(
            &["putobject", "putobjecttagging", "deleteobject*", "abort*"],
            &below,
            None,
        ));
    }
    // Which of the directories is the bucket depends on the root of the gateway.
    for (end, _) in below.match_indices('/').skip(1) {
        grants.push(grant(&["listbucket*"], &below[..end], Some(below[end + 1..].to_owned())));
        grants.push(grant(&["headbucket", "getbucketlocation"], &below[..end], None));
    }
    grants
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_allows_only_its_operations_and_its_prefix() {
        let scopes = [
            Scope::Granted(grants_below("/b/d", false)),
            Scope::Granted(grants_below("/b/d", true)),
            Scope::Public,
        ];
        for (operation, key, prefix, expected) in [
            (Operation::GetObject, "d/k", "", [true, true, true]),
            (Operation::GetObject, "d2/k", "d/", [false, false, true]),
            (Operation::GetObject, "d/.snapshot/monday/k", "", [true, true, true]),
            // The namenode refuses anonymous clients.
            (Operation::GetObject, "d/.snapshot/@2027-01-04T090000Z/k", "", [false, false, true]),
            (Operation::ListObjectsV2, "", "d/.snapshot/@c1/", [false, false, true]),
            (Operation::HeadBucket, "", "", [true, true, true]),
            (Operation::ListObjectsV2, "", "d/", [true, true, true]),
            (Operation::ListObjectsV2, "", "d", [false, false, true]),
            (Operation::ListMultipartUploads, "", "d/", [true, true, false]),
            (Operation::UploadPart, "d/k", "", [true, false, false]),
            (Operation::DeleteObject, "d/k", "", [true, false, false]),
            (Operation::PutObject, "d", "", [false; 3]),
            (Operation::PutObjectAcl, "d/k", "", [false; 3]),
            (Operation::PutBucketLifecycle, "", "d/", [false; 3]),
        ] {
            let name = ObjectName { bucket: "/b".to_owned(), key: key.to_owned() };
            let allowed = scopes.each_ref().map(|it| it.check(operation, &name, prefix).is_ok());
            assert_eq!(allowed, expected, "{} {key} {prefix}", operation.name());
        }
    }

    /// The operations on the object `d/k` in the bucket `b`, and the [`keys`] that the manual allows to make them.
    const ON_OBJECTS: &[(&str, &str)] = &[
        (
            "GetObject HeadObject GetObjectAttributes GetObjectTagging GetObjectAcl GetObjectRetention \
             GetObjectLegalHold ListParts",
            "reader writer prefix all",
        ),
        (
            "PutObject PostObject CopyObject CreateMultipartUpload UploadPart UploadPartCopy CompleteMultipartUpload \
             AbortMultipartUpload DeleteObject PutObjectTagging DeleteObjectTagging",
            "writer prefix all",
        ),
        ("PutObjectAcl PutObjectRetention PutObjectLegalHold", "prefix all"),
    ];
    const LISTINGS: &str = "ListObjects ListObjectsV2 ListObjectVersions ListMultipartUploads";
    /// Like [`ON_OBJECTS`], for the bucket and the prefix `d/`.
    const ON_BUCKETS: &[(&str, &str)] = &[
        (LISTINGS, "reader writer prefix all"),
        ("DeleteObjects", "reader writer prefix all"),
        ("HeadBucket GetBucketLocation", "reader writer all"),
        (
            "ListBuckets CreateBucket DeleteBucket GetBucketVersioning GetBucketTagging PutBucketTagging \
             DeleteBucketTagging GetBucketAcl PutBucketAcl GetBucketCors PutBucketCors DeleteBucketCors \
             GetBucketLifecycle DeleteBucketLifecycle GetBucketPolicy GetBucketPolicyStatus GetPublicAccessBlock \
             GetBucketOwnershipControls GetBucketEncryption GetObjectLockConfiguration GetBucketReplication \
             GetBucketWebsite GetBucketLogging GetBucketNotification GetBucketAccelerate GetBucketRequestPayment \
             GetBucketAbac GetBucketAnalytics GetBucketInventory GetBucketMetrics GetBucketIntelligentTiering \
             PutBucketVersioning PutObjectLockConfiguration PutBucketEncryption DeleteBucketEncryption",
            "all",
        ),
        ("PutBucketLifecycle", ""),
    ];

    /// Returns the CLI's keys for `/b/d`, and those of STS with every action on that prefix and on everything.
    fn keys() -> [(&'static str, Scope); 4] {
        let policy = |statements: &str| {
            let json = format!(r#"{{"Statement": [{statements}]}}"#);
            Scope::Granted(crate::sts::policy::grants(&json, "/").unwrap())
        };
        let on_prefix = r#"{"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::b/d/*"},
            {"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::b",
             "Condition": {"StringLike": {"s3:prefix": "d/*"}}}"#;
        [
            ("reader", Scope::Granted(grants_below("/b/d", true))),
            ("writer", Scope::Granted(grants_below("/b/d", false))),
            ("prefix", policy(on_prefix)),
            ("all", policy(r#"{"Effect": "Allow", "Action": "*", "Resource": "*"}"#)),
        ]
    }

    #[test]
    fn a_temporary_key_makes_exactly_the_calls_that_the_manual_lists() {
        let keys = keys();
        // These two are handled before a request has a scope.
        let unscoped = [Operation::Preflight, Operation::AssumeRole];
        for &operation in Operation::ALL.iter().filter(|it| !unscoped.contains(it)) {
            let call = operation.name();
            let allowed = |bucket: &str, key: &str, prefix: &str| {
                let name = ObjectName { bucket: bucket.to_owned(), key: key.to_owned() };
                let passing =
                    keys.iter().filter(|key| key.1.check(operation, &name, prefix).is_ok());
                passing.map(|key| key.0).collect::<Vec<_>>().join(" ")
            };
            let is_among = |names: &str| names.split(' ').any(|name| name == call);
            if let Some(row) = ON_OBJECTS.iter().find(|row| is_among(row.0)) {
                assert_eq!(allowed("/b", "d/k", ""), row.1, "{call}");
                assert_eq!(allowed("/b", "d2/k", "d/"), "all", "{call} on a sibling");
                assert_eq!(allowed("/b2", "d/k", "d/"), "all", "{call} in another bucket");
                let on_directory = if call == "HeadObject" { "reader writer all" } else { "all" };
                assert_eq!(allowed("/b", "d", "d/"), on_directory, "{call} on a file named d");
                continue;
            }
            let row = ON_BUCKETS.iter().find(|row| is_among(row.0));
            let expected = row.unwrap_or_else(|| panic!("add {call} to a table")).1;
            assert_eq!(allowed("/b", "", "d/"), expected, "{call}");
            let elsewhere = if expected.is_empty() { "" } else { "all" };
            assert_eq!(allowed("/b2", "", "d/"), elsewhere, "{call} on another bucket");
            for prefix in ["", "d", "d2/"].into_iter().filter(|_| is_among(LISTINGS)) {
                assert_eq!(allowed("/b", "", prefix), "all", "{call} of {prefix:?}");
            }
        }
        assert!(keys.iter().all(|key| key.1.check_sharing().is_err()));
        Scope::Unlimited.check_sharing().unwrap();
    }

    #[test]
    fn an_expired_or_foreign_token_is_refused() {
        let scope = doldam_proto::wire::S3Scope { expires_ms: 10, grants: Vec::new() };
        let token = doldam_proto::security::s3_key::token_of(&scope);
        assert!(matches!(Scope::of_token(&token, 9), Ok(Scope::Granted(_))));
        assert_eq!(Scope::of_token(&token, 10).unwrap_err().code, Code::ExpiredToken);
        assert_eq!(Scope::of_token("?", 9).unwrap_err().code, Code::InvalidToken);
    }
}
