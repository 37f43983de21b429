//! Derives typed causes from the errors of release 0.1.2, which has only texts. A rolling upgrade needs them.
//!
//! The texts below are those of that release. It matches on them too, so the servers must keep sending them while it is
//! supported.

use crate::FsError;
use crate::error::{Cause, Obstacle};
use crate::fault::Code;

const CAUSES: [(&str, Cause); 6] = [
    ("it is in safe mode and accepts no changes", Cause::SafeMode),
    ("is a symbolic link to ", Cause::Link),
    ("available only after all namenodes are upgraded", Cause::NeedsUpgrade),
    ("the Kerberos login", Cause::KerberosLoginEnded),
    ("a token cannot", Cause::LimitedKey),
    ("a Kerberos sign-in cannot", Cause::LimitedKey),
];

const XATTR_CAUSES: [(&str, Cause); 2] =
    [("already exists", Cause::XattrExists), ("does not exist", Cause::XattrMissing)];

const OBSTACLES: [(&str, Obstacle); 6] = [
    ("full", Obstacle::Full),
    ("disk failure", Obstacle::DiskFailed),
    ("dead", Obstacle::Offline),
    ("suspect", Obstacle::Offline),
    ("inaccessible", Obstacle::BadReplica),
    ("excluded", Obstacle::Excluded),
];

/// Parts of the messages of datanodes and of their operating systems, in lower case.
const CODES: [(&str, Code); 8] = [
    ("code_no_space: ", Code::NoSpace),
    ("free space", Code::NoSpace),
    ("no free inodes", Code::NoSpace),
    ("no space left", Code::NoSpace),
    ("quota exceeded", Code::NoSpace),
    (" is inaccessible: ", Code::Inaccessible),
    ("directory that failed", Code::DirectoryFailed),
    (" has failed", Code::DirectoryFailed),
];

/// Adds the causes that a namenode's `error` lacks.
pub(crate) fn with_causes(mut error: FsError) -> FsError {
    match &mut error {
        FsError::NotAllowed { why, cause: cause @ None, .. }
            if why.ends_with("has snapshots; delete them first") =>
        {
            *cause = Some(Cause::HasSnapshots);
        }
        FsError::NotAllowed { why, cause: cause @ None, .. } => *cause = cause_of(why, &CAUSES),
        FsError::XattrRefused { why, cause: cause @ None, .. } => {
            *cause = cause_of(why, &XATTR_CAUSES);
        }
        FsError::NoDatanodes { refusals, .. } => {
            for refusal in refusals.iter_mut().filter(|refusal| refusal.obstacles.is_empty()) {
                let named = OBSTACLES.iter().filter(|(text, _)| refusal.reason.contains(text));
                refusal.obstacles = named.map(|(_, obstacle)| *obstacle).collect();
            }
        }
        _ => {}
    }
    error
}

fn cause_of(why: &str, causes: &[(&str, Cause)]) -> Option<Cause> {
    causes.iter().find(|(start, _)| why.starts_with(start)).map(|(_, cause)| *cause)
}

/// Returns `code`, or the code that `message` implies if the datanode sent none.
pub fn code_of(code: Code, message: &str) -> Code {
    if code != Code::Unspecified {
        return code;
    }
    let message = message.to_lowercase();
    CODES.iter().find(|(part, _)| message.contains(part)).map_or(code, |(_, code)| *code)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::PlacementRejection;

    fn received(error: FsError) -> FsError {
        FsError::from_status(&error.into()).unwrap()
    }

    #[test]
    fn an_error_without_its_cause_gets_it_back_from_its_text() {
        for error in [FsError::safe_mode(), FsError::link("/l", "target")] {
            let FsError::NotAllowed { path, why, .. } = error.clone() else { panic!("{error}") };
            assert_eq!(received(FsError::NotAllowed { path, why, cause: None }), error);
        }
        let refused = |why: &str| FsError::XattrRefused {
            path: "/f".into(),
            name: "user.a".into(),
            why: why.into(),
            cause: None,
        };
        assert_eq!(received(refused("does not exist")).cause(), Some(Cause::XattrMissing));
        assert_eq!(received(refused("is reserved")).cause(), None);
    }

    #[test]
    fn a_full_datanode_is_recognized_by_its_reason() {
        let reason = "full: 0 bytes free, 1 needed".to_owned();
        let refusals = vec![PlacementRejection { node: "a".into(), reason, obstacles: [].into() }];
        let error = received(FsError::NoDatanodes { path: "/f".into(), refusals, shortage: None });
        let FsError::NoDatanodes { refusals, .. } = error else { panic!("{error}") };
        assert_eq!(refusals[0].obstacles, [Obstacle::Full].into());
    }

    #[test]
    fn only_a_failure_without_a_code_is_classified_by_its_text() {
        let failed = "/d: looking for a block in a data directory that failed failed";
        assert_eq!(code_of(Code::Unspecified, failed), Code::DirectoryFailed);
        assert_eq!(code_of(Code::Unspecified, "No space left on device"), Code::NoSpace);
        assert_eq!(code_of(Code::Unspecified, "timed out"), Code::Unspecified);
        assert_eq!(code_of(Code::Disk, failed), Code::Disk);
    }
}
