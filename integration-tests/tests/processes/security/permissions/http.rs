//! The rows of the WebHDFS operations and of the file API's methods.

use std::collections::BTreeSet;

use doldam_namenode::engine::namespace::access::Operation::*;

use super::Entry::{Directory, File, Missing, Snapshotted};
use super::{Outcome, Row, Trial, check};
use crate::security::{https, source};

/// After the operation's name come its HTTP method and its parameters.
const WEBHDFS: &[Row] = &[
    ("GETFILESTATUS/GET/", File, &[Stat]),
    ("GETFILELINKSTATUS/GET/", File, &[Stat]),
    ("GETACLSTATUS/GET/", File, &[Stat]),
    ("GETSTORAGEPOLICY/GET/", File, &[Stat]),
    ("GETECPOLICY/GET/", File, &[Stat]),
    ("SETSTORAGEPOLICY/PUT/storagepolicy=HOT", File, &[Stat]),
    ("UNSETSTORAGEPOLICY/POST/", File, &[Stat]),
    ("MODIFYACLENTRIES/PUT/aclspec=user:bob:r--", File, &[SetAttributes]),
    ("REMOVEACLENTRIES/PUT/aclspec=user:bob:", File, &[SetAttributes]),
    ("REMOVEACL/PUT/", File, &[SetAttributes]),
    ("REMOVEDEFAULTACL/PUT/", File, &[SetAttributes]),
    ("ALLOWSNAPSHOT/PUT/", Directory, &[SetAttributes]),
    ("DISALLOWSNAPSHOT/PUT/", Directory, &[List, SetAttributes]),
    ("OPEN/GET/data=true", File, &[Read]),
    ("GETFILECHECKSUM/GET/data=true", File, &[Read]),
    ("CHECKACCESS/GET/fsaction=r--", File, &[Read]),
    ("GETFILEBLOCKLOCATIONS/GET/", File, &[Read]),
    ("GET_BLOCK_LOCATIONS/GET/", File, &[Read]),
    ("GETXATTRS/GET/", File, &[Read]),
    ("LISTXATTRS/GET/", File, &[Read]),
    ("LISTSTATUS/GET/", Directory, &[List]),
    ("LISTSTATUS_BATCH/GET/", Directory, &[List]),
    ("GETSNAPSHOTLIST/GET/", Snapshotted, &[List]),
    ("GETSNAPSHOTDIFF/GET/oldsnapshotname=s&snapshotname=s", Snapshotted, &[List]),
    ("GETCONTENTSUMMARY/GET/", Directory, &[Summarize]),
    ("GETQUOTAUSAGE/GET/", Directory, &[Summarize]),
    ("MKDIRS/PUT/", Missing, &[AddWithParents]),
    ("CREATE/PUT/data=true", Missing, &[AddWithParents]),
    ("CREATE/PUT/data=true&overwrite=true", File, &[Overwrite]),
    ("APPEND/POST/data=true", File, &[Append]),
    ("TRUNCATE/POST/newlength=0", File, &[Append]),
    ("CONCAT/POST/sources=OTHER", File, &[Append, Overwrite]),
    ("RENAME/PUT/destination=OTHER2", Directory, &[Move]),
    ("DELETE/DELETE/recursive=true", Directory, &[DeleteTree]),
    ("SETREPLICATION/PUT/replication=2", File, &[Modify]),
    ("SETTIMES/PUT/modificationtime=1", File, &[SetTimes]),
    ("SETOWNER/PUT/group=team", File, &[SetAttributes]),
    ("SETPERMISSION/PUT/permission=700", File, &[SetAttributes]),
    ("SETACL/PUT/aclspec=user::rwx,group::---,other::---", File, &[SetAttributes]),
    ("SETQUOTA/PUT/namespacequota=9", Directory, &[SetQuota]),
    ("SETXATTR/PUT/xattr.name=user.b&flag=CREATE", Directory, &[SetXattr]),
    ("REMOVEXATTR/PUT/xattr.name=user.a", File, &[SetXattr]),
    ("CREATESNAPSHOT/PUT/", Directory, &[CreateSnapshot]),
    ("DELETESNAPSHOT/DELETE/snapshotname=s", Snapshotted, &[DeleteSnapshot]),
    ("RENAMESNAPSHOT/PUT/oldsnapshotname=s&snapshotname=t", Snapshotted, &[RenameSnapshot]),
];

/// These concern the whole cluster or only the caller, or always fail. `HEAD` and `POST` are HTTP methods.
const WITHOUT_PATH: &str = "GETTRASHROOTS GETTRASHROOT GETHOMEDIRECTORY GETALLSTORAGEPOLICY GETSERVERDEFAULTS \
    GETSTATUS GETDELEGATIONTOKEN RENEWDELEGATIONTOKEN CANCELDELEGATIONTOKEN GETECPOLICIES GETECCODECS ENABLEECPOLICY \
    DISABLEECPOLICY SETECPOLICY UNSETECPOLICY GETSNAPSHOTDIFFLISTING GETSNAPSHOTTABLEDIRECTORYLIST GETLINKTARGET \
    CREATESYMLINK SATISFYSTORAGEPOLICY SETQUOTABYSTORAGETYPE HEAD POST";

/// After the method comes the query.
const FILES: &[Row] = &[
    ("GET/", File, &[Read]),
    ("GET/show=status", File, &[Stat]),
    ("GET/show=blocks", File, &[Read]),
    ("GET/sort=size", Directory, &[List]),
    ("HEAD/", File, &[Read]),
    ("PUT/", Missing, &[Add]),
    ("PUT/overwrite=true", File, &[Overwrite]),
    ("MKCOL/", Missing, &[Add]),
    ("DELETE/recursive=true", Directory, &[DeleteTree]),
    ("MOVE/to=OTHER2", Directory, &[Move]),
    ("COPY/to=OTHER2", File, &[Explain]),
];

async fn send(trial: &Trial<'_>, line: String) -> Outcome {
    let (status, response) =
        https(trial.cluster, trial.credentials, &line.replace("OTHER", &trial.other)).await;
    // WebHDFS reports many failures with status 403.
    let is_denial = status == 403
        && (!response.contains("RemoteException") || response.contains("AccessControl"));
    assert!(is_denial || matches!(status, 200 | 201), "{line}: {response}");
    if is_denial { Err(response) } else { Ok(response) }
}

/// Returns the upper-case string literals of at least `length` letters in a source file.
fn names_in(file: &str, length: usize) -> BTreeSet<String> {
    let is_name = |word: &&str| {
        word.len() >= length && word.bytes().all(|it| it.is_ascii_uppercase() || it == b'_')
    };
    source(file).split('"').filter(is_name).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_webhdfs_operation_follows_the_table() {
    let call = async |name: &str, trial: &Trial<'_>| {
        let [op, method, query] = name.split('/').collect::<Vec<_>>()[..] else {
            unreachable!("{name}")
        };
        send(trial, format!("{method} /webhdfs/v1{}?op={op}&{query}", trial.path)).await
    };
    check(names_in("gateway/webhdfs/src/operation.rs", 4), WEBHDFS, WITHOUT_PATH, call).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_of_the_file_api_follows_the_table() {
    let call = async |name: &str, trial: &Trial<'_>| {
        let (method, query) = name.split_once('/').unwrap();
        send(trial, format!("{method} /files{}?{query}", trial.path)).await
    };
    check(names_in("gateway/web/src/files.rs", 3), FILES, "", call).await;
}
