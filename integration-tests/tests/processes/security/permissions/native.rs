//! The rows of Doldam's gRPC calls.

use std::time::Duration;

use doldam_client::history::{ChangeFilter, RestoreEvent, RestoreOptions, When};
use doldam_client::{
    AclChange, Client, ClientConfig, ClientError, ConcatOptions, EntryChange, FileDigest, Patch,
    Permissions, PinnedPath, PolicyChange, SnapshotSchedule, XattrMode,
};
use doldam_namenode::engine::namespace::access::Operation::*;
use doldam_proto::object::etag;
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::{Conditions, CreateUpload, ListKeysRequest, ObjectName};
use futures::TryStreamExt;
use futures::future::join_all;

use super::Entry::{Directory, File, Missing, Snapshotted};
use super::{Outcome, Row, Trial, check, outcome};
use crate::security::calls::declared;

const ROWS: &[Row] = &[
    ("Stat", File, &[Stat]),
    ("Stat/summarize", Directory, &[Summarize]),
    ("StatBatch", File, &[Stat]),
    ("List", Directory, &[List]),
    ("List/snapshots", Snapshotted, &[List]),
    ("Locate", File, &[Read]),
    ("Batch", File, &[Read]),
    ("GetXattrs", File, &[Read]),
    ("Explain", File, &[Explain]),
    ("Fsck", Directory, &[Read, Summarize]),
    ("Mkdir", Missing, &[Add]),
    ("Create", Missing, &[Add]),
    ("Create/overwrite", File, &[Overwrite]),
    ("Create/if unchanged", File, &[Overwrite, CompareDigest]),
    ("Append", File, &[Append]),
    ("BeginPatch", File, &[Append, Read]),
    ("Concat", File, &[Append, Overwrite]),
    ("Concat/source", File, &[Delete, CompareDigest]),
    ("Rename", Directory, &[Rename]),
    ("Rename/move", Directory, &[Move]),
    ("Rename/onto", Missing, &[Add]),
    ("Rename/over", File, &[RenameOver]),
    ("Delete", Directory, &[Delete]),
    ("Delete/tree", Directory, &[DeleteTree]),
    ("Trash", Directory, &[DeleteTree]),
    ("SetReplication", File, &[Modify]),
    ("SetTimes", File, &[SetTimes]),
    ("ChangeEntry/link", Missing, &[Add]),
    ("ChangeEntry/link over", File, &[Delete]),
    ("ChangeEntry/mkdir", Missing, &[Add]),
    ("ChangeEntry/unlink", File, &[Delete]),
    ("ChangeEntry/move", Directory, &[Move]),
    ("ChangeEntry/rename over", File, &[RenameOver]),
    ("ChangeEntry/nothing", File, &[Stat]),
    ("ChangeEntry/times", File, &[SetTimes]),
    ("ChangeEntry/mode", File, &[SetAttributes]),
    ("SetAttributes", File, &[SetAttributes]),
    ("GetAcl", File, &[Stat]),
    ("ChangeAcl", File, &[SetAttributes]),
    ("SetXattr", Directory, &[SetXattr]),
    ("RemoveXattr", File, &[SetXattr]),
    ("SetPolicy", Directory, &[SetDefaults]),
    ("SetPolicy/quota", Directory, &[SetQuota]),
    ("SetErasurePolicy", Directory, &[SetDefaults]),
    ("GetErasurePolicy", File, &[Stat]),
    ("SetUserQuota", Missing, &[SetQuota]),
    ("CreateSnapshot", Directory, &[CreateSnapshot]),
    ("DeleteSnapshot", Snapshotted, &[DeleteSnapshot]),
    ("RenameSnapshot", Snapshotted, &[RenameSnapshot]),
    ("ChangeSnapshots", Directory, &[CreateSnapshot, DeleteSnapshot]),
    ("DescribeSnapshot", Snapshotted, &[List]),
    ("ListHistory", File, &[Stat]),
    ("PlanUndo", Directory, &[List]),
    ("ChangeHistory", Directory, &[SetQuota]),
    ("StatObject", File, &[Read]),
    ("ListKeys", Directory, &[List]),
    ("ChangeObject/delete", File, &[Delete]),
    ("ChangeObject/delete if unchanged", File, &[Delete, CompareDigest]),
    ("ChangeObject/upload", Missing, &[Add]),
    ("ChangeObject/upload over", File, &[Overwrite]),
];

/// These need the caller's own lease, concern only the caller, or change and reveal nothing. Locks name an inode, and
/// the namenode's own tests check their rule.
const WITHOUT_PATH: &str = "AllocateBlock CommitBlocks Complete RecoverBlock Flush Abandon RenewLease ListTrash \
                            ListUserQuotas ListErasurePolicies ListUploads ListParts ReportBadReplica Hello \
                            ListLifecycles ListSchedules HistoryStatus SetLocks TestLock";

async fn call(name: &str, trial: &Trial<'_>) -> Outcome {
    let Trial { client, path, other, .. } = trial;
    let write = async |create: doldam_client::CreateOptions| create.open().await?.close().await;
    match name {
        "Stat" => outcome(client.stat(path).await),
        "Stat/summarize" => outcome(client.summarize(path).await),
        "StatBatch" => outcome(client.stat_many(&[path]).await),
        "List" => outcome(client.list_page(path, "", 0).await),
        "List/snapshots" => outcome(client.list_page(format!("{path}/.snapshot"), "", 0).await),
        "Locate" => outcome(client.open(path).await),
        // The client batches the last of these calls.
        "Batch" => outcome(join_all([path; 6].map(|path| client.open(path))).await.remove(5)),
        "GetXattrs" => outcome(client.xattrs(path).await),
        "Explain" => outcome(client.explain(path, 0, 1).await),
        "Fsck" => outcome(client.fsck(path, false).try_collect::<Vec<_>>().await),
        "Mkdir" => outcome(client.mkdir(path, false).await),
        "Create" => outcome(write(client.create(path)).await),
        "Create/overwrite" => outcome(write(client.create(path).overwrite(true)).await),
        "Create/if unchanged" => outcome(
            write(client.create(path).replacing(FileDigest(blake3::hash(b"").into()))).await,
        ),
        "Append" => outcome(async { client.append(path).open().await?.close().await }.await),
        "BeginPatch" => outcome(patch(client, path).await),
        "Concat" => outcome(concat(trial, path, other).await),
        "Concat/source" => outcome(concat(trial, other, path).await),
        "Rename" => outcome(client.rename(path, format!("{path}2"), false).await),
        "Rename/move" => outcome(client.rename(path, format!("{other}2"), false).await),
        "Rename/onto" | "Rename/over" => outcome(client.rename(other, path, true).await),
        "Delete" => outcome(client.delete(path, false).await),
        "Delete/tree" => outcome(client.delete(path, true).await),
        "Trash" => outcome(client.trash(path, true).await),
        "SetReplication" => outcome(client.set_replication(path, 2).await),
        "SetTimes" => outcome(client.set_modified(path, 1).await),
        "SetAttributes" => outcome(client.set_permissions(path, Permissions::FILE).await),
        "GetAcl" => outcome(client.acl(path).await),
        "ChangeAcl" => outcome(client.change_acl(path, &AclChange::RemoveAll).await),
        "SetXattr" => outcome(client.set_xattr(path, "user.b", "1", XattrMode::default()).await),
        "RemoveXattr" => outcome(client.remove_xattr(path, "user.a").await),
        "SetPolicy" => outcome(
            client
                .set_policy(path, PolicyChange { replication: Some(2), ..Default::default() })
                .await,
        ),
        "SetPolicy/quota" => outcome(
            client
                .set_policy(path, PolicyChange { names_quota: Some(9), ..Default::default() })
                .await,
        ),
        "SetErasurePolicy" => outcome(client.unset_erasure_policy(path).await),
        "GetErasurePolicy" => outcome(client.erasure_usage(path).await),
        "SetUserQuota" => outcome(client.set_user_quota("eve", Some(0), None).await),
        "CreateSnapshot" => outcome(client.create_snapshot(path, "new").await),
        "DeleteSnapshot" => outcome(client.delete_snapshot(path, "s").await),
        "RenameSnapshot" => outcome(client.rename_snapshot(path, "s", "t").await),
        "ChangeSnapshots" | "DescribeSnapshot" | "ListHistory" | "PlanUndo" | "ChangeHistory" => {
            Box::pin(call_on_past(name, client, path)).await
        }
        _ if name.starts_with("ChangeEntry/") => {
            Box::pin(call_on_entry(name, client, path, other)).await
        }
        _ => call_on_object(name, client, path).await,
    }
}

async fn call_on_past(name: &str, client: &Client, path: &str) -> Outcome {
    let (rules, history) = (client.snapshot_rules(), client.history());
    match name {
        "ChangeSnapshots" => outcome(rules.set_schedule(path, SnapshotSchedule::default()).await),
        "DescribeSnapshot" => outcome(rules.describe(path, "s").await),
        "ListHistory" => outcome(history.changes(path, ChangeFilter::default()).try_next().await),
        "ChangeHistory" => outcome(history.set_on(path, true).await),
        _ => {
            let events = history.undo(
                path,
                "nobody",
                When::Ago(Duration::ZERO),
                RestoreOptions { dry_run: true },
            );
            let planned = events.try_for_each(async |event| match event {
                RestoreEvent::Skipped(_, error) => Err(*error),
                _ => Ok(()),
            });
            outcome(planned.await)
        }
    }
}

async fn call_on_entry(name: &str, client: &Client, path: &str, other: &str) -> Outcome {
    let mut change = EntryChange::default();
    let [ours, theirs, unused] = [path, other, &format!("{other}2")].map(PinnedPath::new);
    match name {
        "ChangeEntry/move" => return outcome(client.rename_pinned(&ours, &unused, false).await),
        "ChangeEntry/rename over" => {
            return outcome(client.rename_pinned(&theirs, &ours, true).await);
        }
        "ChangeEntry/link" => return outcome(client.symlink("t", path).await),
        "ChangeEntry/link over" => return outcome(client.symlink_replacing("t", path).await),
        "ChangeEntry/mkdir" => return outcome(client.create_dir(path, Permissions::PRIVATE).await),
        "ChangeEntry/unlink" => return outcome(client.remove_file(&ours).await),
        "ChangeEntry/times" => change.accessed_ms = Some(1),
        "ChangeEntry/mode" => change.permissions = Some(Permissions::FILE),
        _ => {}
    }
    outcome(client.change_entry(path, change).await)
}

async fn call_on_object(name: &str, client: &Client, path: &str) -> Outcome {
    let named =
        |key: &str| ObjectName { bucket: "/t".to_owned(), key: key["/t/".len()..].to_owned() };
    let change = match name {
        "StatObject" => return outcome(client.stat_object(named(path), false).await),
        "ListKeys" => {
            let name = Some(named(&format!("{path}/")));
            return outcome(client.list_keys(ListKeysRequest { name, ..Default::default() }).await);
        }
        "ChangeObject/delete" => Change::Delete(Conditions::default()),
        "ChangeObject/delete if unchanged" => {
            let if_match = vec![etag(blake3::hash(b"").as_bytes(), None)];
            Change::Delete(Conditions { if_match, ..Conditions::default() })
        }
        "ChangeObject/upload" | "ChangeObject/upload over" => {
            Change::CreateUpload(CreateUpload::default())
        }
        _ => unreachable!("{name}"),
    };
    outcome(client.change_object(named(path), change).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_follows_the_table() {
    // The other services admit only superusers and servers, or take no path.
    let name = |path: String| path.strip_prefix("/doldam.v1.ClientService/").map(str::to_owned);
    let names =
        declared().into_iter().filter_map(name).chain(["Explain", "Fsck"].map(str::to_owned));
    check(names.collect(), ROWS, WITHOUT_PATH, call).await;
}

async fn patch(client: &Client, path: &str) -> Result<(), ClientError> {
    let base = client.open(path).await?;
    let mut patch = Patch::new(&std::env::temp_dir(), base.status().length).await?;
    patch.write_at(0, "x".into()).await?;
    client.begin_patch(path, &base, &patch).await?.commit(&mut patch).await.map(drop)
}

/// Concatenates without restricting the target, which only its owner could do.
async fn concat(trial: &Trial<'_>, target: &str, source: &str) -> Result<(), ClientError> {
    let config = ClientConfig { ignore_source_permissions: true, ..trial.client.config().clone() };
    let builder = Client::builder().namenodes([trial.cluster.address()]).config(config);
    let client = builder.credentials(trial.credentials.clone()).connect().await?;
    client.concat(target, &[source], ConcatOptions::default()).await.map(drop)
}
