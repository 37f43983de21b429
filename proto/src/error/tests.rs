//! Tests that every error variant survives a round trip through a gRPC status at any size, and that other statuses are
//! not decoded as Doldam errors.

use std::collections::HashMap;

use proptest::prelude::*;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use super::{Cause, Obstacle};
use super::{ErrorKind, FsError, PlacementRejection};
use crate::limits::{PATH_BYTES_MAX, TEXT_BYTES_MAX};
use crate::permissions::{Access, Permissions};

/// The limit of HTTP/2 peers on the total size of a response's headers.
const HEADERS_BYTES_MAX: usize = 16 << 10;

fn refusals(count: usize, text: &str) -> Vec<PlacementRejection> {
    vec![
        PlacementRejection {
            node: text.to_owned(),
            reason: text.to_owned(),
            obstacles: [Obstacle::DiskFailed].into()
        };
        count
    ]
}

/// Returns every error variant, filled in with `path` and `text`, together with its expected gRPC code and kind.
fn every_error(path: &str, text: &str) -> Vec<(Code, ErrorKind, FsError)> {
    let (path, text) = (|| path.to_owned(), || text.to_owned());
    let precondition = Code::FailedPrecondition;
    let mut errors = vec![
        (Code::NotFound, ErrorKind::Request, FsError::NotFound { path: path() }),
        (Code::AlreadyExists, ErrorKind::Request, FsError::AlreadyExists { path: path() }),
        (precondition, ErrorKind::Request, FsError::NotADirectory { path: path() }),
        (precondition, ErrorKind::Request, FsError::IsADirectory { path: path() }),
        (precondition, ErrorKind::Request, FsError::DirectoryNotEmpty { path: path() }),
        (
            precondition,
            ErrorKind::Request,
            FsError::NotAllowed { path: path(), why: text(), cause: None },
        ),
        (
            Code::InvalidArgument,
            ErrorKind::Request,
            FsError::InvalidPath { path: path(), why: text() },
        ),
        (
            Code::InvalidArgument,
            ErrorKind::Request,
            FsError::InvalidArgument { field: "length".into(), why: text() },
        ),
        (
            Code::ResourceExhausted,
            ErrorKind::Request,
            FsError::NamesQuotaExceeded { path: path(), quota: 3, used: 3, asked: 1 },
        ),
        (
            Code::ResourceExhausted,
            ErrorKind::Request,
            FsError::SpaceQuotaExceeded { path: path(), quota: u64::MAX, used: 3, asked: 1 },
        ),
        (
            precondition,
            ErrorKind::Request,
            FsError::LeaseHeld { path: path(), holder: text(), ends_in_secs: 42 },
        ),
        (Code::Aborted, ErrorKind::Stale, FsError::LeaseLost { inode: u64::MAX }),
        (
            Code::Aborted,
            ErrorKind::Stale,
            FsError::BlockMismatch { block: 1, generation: u64::MAX, why: text() },
        ),
        (Code::Aborted, ErrorKind::Stale, FsError::FileChanged { path: path() }),
        (
            Code::ResourceExhausted,
            ErrorKind::Unavailable,
            FsError::NoDatanodes { path: path(), refusals: refusals(2, "suspect"), shortage: None },
        ),
        (Code::Unavailable, ErrorKind::Unavailable, FsError::NotLeader { leader: "a:8020".into() }),
        (Code::Unavailable, ErrorKind::Unavailable, FsError::Unavailable { why: text() }),
        (Code::Unavailable, ErrorKind::Unavailable, FsError::AnswerLost),
        (
            precondition,
            ErrorKind::Mismatch,
            FsError::WrongCluster { expected: "e".into(), found: "f".into() },
        ),
        (precondition, ErrorKind::Mismatch, FsError::WrongVersion { expected: 1, found: 2 }),
        (precondition, ErrorKind::Unavailable, FsError::NotRegistered { node: u32::MAX }),
        (Code::Internal, ErrorKind::Damaged, FsError::Internal { what: text() }),
    ];
    errors.extend(errors_of_attributes(&path(), &text()));
    errors
}

fn errors_of_attributes(path: &str, text: &str) -> Vec<(Code, ErrorKind, FsError)> {
    let (path, text) = (|| path.to_owned(), || text.to_owned());
    vec![
        (
            Code::FailedPrecondition,
            ErrorKind::Request,
            FsError::XattrRefused {
                cause: Some(Cause::XattrExists),
                path: path(),
                name: "user.a".into(),
                why: "is not there".into(),
            },
        ),
        (
            Code::PermissionDenied,
            ErrorKind::Denied,
            FsError::AccessDenied {
                user: "ann".into(),
                wanted: Access::GiveAway,
                path: path(),
                owner: "-".into(),
                group: "analysts".into(),
                permissions: Permissions::ROOT,
            },
        ),
        (
            Code::PermissionDenied,
            ErrorKind::Denied,
            FsError::SuperuserOnly { user: "ann".into(), what: text() },
        ),
    ]
}

fn header_bytes(status: &Status) -> usize {
    let headers = status.clone().into_http::<()>();
    headers.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 32).sum()
}

#[test]
fn every_error_survives_the_wire_under_its_code_and_kind() {
    for (code, kind, error) in every_error("/ü \"\\ /b", "why\n\u{1F40D}") {
        let status = Status::from(error.clone());
        assert_eq!(status.code(), code);
        assert_eq!(error.kind(), kind);
        assert_eq!(status.message(), error.to_string());
        assert_eq!(FsError::from_status(&status), Some(error));
    }
}

#[test]
fn the_longest_path_survives_within_the_headers_a_peer_accepts() {
    for letter in ["a", "ü", "\"", "\u{1F40D}"] {
        let path = format!("/{}", letter.repeat(PATH_BYTES_MAX / letter.len() - 1));
        let text = letter.repeat(TEXT_BYTES_MAX / letter.len());
        for (_, _, error) in every_error(&path, &text) {
            let status = Status::from(error.clone());
            let bytes = header_bytes(&status);
            assert!(bytes < HEADERS_BYTES_MAX, "{bytes} bytes for {:?}", status.code());
            assert_eq!(FsError::from_status(&status), Some(error));
        }
    }
}

#[test]
fn a_long_list_of_refusals_is_truncated_to_fit_the_status() {
    let path = "ü".repeat(PATH_BYTES_MAX / 2);
    let many = FsError::NoDatanodes {
        path: path.clone(),
        refusals: refusals(5000, &path),
        shortage: None,
    };
    let status = Status::from(many);
    assert!(header_bytes(&status) < HEADERS_BYTES_MAX, "{}", header_bytes(&status));
    let Some(FsError::NoDatanodes { path: found, refusals, .. }) = FsError::from_status(&status)
    else {
        panic!("lost: {status}");
    };
    assert_eq!((found, refusals.len()), (path, 16));
    assert_eq!(refusals[0].node, "ü".repeat(32));
}

#[test]
fn a_foreign_status_is_not_decoded_as_an_fs_error() {
    let details = ErrorDetails::with_error_info("NOT_FOUND", "another", HashMap::new());
    let foreign = Status::with_error_details(Code::NotFound, "no such bucket", details);
    assert_eq!(FsError::from_status(&foreign), None);
    assert_eq!(FsError::from_status(&Status::unavailable("proxy")), None);
}

#[test]
fn a_status_with_an_unknown_reason_or_invalid_fields_is_not_decoded() {
    for (reason, fields) in [
        ("SOMETHING_NEW", HashMap::new()),
        ("NOT_FOUND", HashMap::new()),
        ("NOT_FOUND", HashMap::from([("path".to_owned(), "not json".to_owned())])),
        ("LEASE_LOST", HashMap::from([("inode".to_owned(), "-1".to_owned())])),
    ] {
        let details = ErrorDetails::with_error_info(reason, "doldam", fields);
        let status = Status::with_error_details(Code::Unknown, "later", details);
        assert_eq!(FsError::from_status(&status), None, "{reason}");
    }
}

#[test]
fn the_no_datanodes_error_lists_refusals_or_states_that_none_has_registered() {
    let error = FsError::NoDatanodes { path: "/a".into(), refusals: Vec::new(), shortage: None };
    assert_eq!(error.to_string(), "no datanode can accept a block of /a: none has registered");
    let error =
        FsError::NoDatanodes { path: "/a".into(), refusals: refusals(1, "full"), shortage: None };
    assert_eq!(error.to_string(), "no datanode can accept a block of /a: full (full)");
}

proptest! {
    #[test]
    fn arbitrary_status_details_are_not_decoded_as_an_error(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let status = Status::with_details(Code::Aborted, "", bytes.into());
        prop_assert_eq!(FsError::from_status(&status), None);
    }
}
