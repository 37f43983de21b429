//! Tests which operations one user can perform on another's files, and how they are logged.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use doldam_client::{ClientError, ConcatOptions, CopyOptions, ErrorKind, Permissions};
use doldam_integration_tests::cluster::DEADLINE;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::files_below;
use doldam_integration_tests::cluster::security::{client_net, with_bearer};
use doldam_proto::wire::client_service_client::ClientServiceClient;
use doldam_proto::wire::{CompleteRequest, CreateRequest, KeyringRecord, RequestId};
use doldam_runtime::Seams;
use doldam_runtime::grpc;
use doldam_runtime::security::secret_file;
use futures::TryStreamExt;
use serde_json::Value;
use tonic::Code;

use super::{add_user, assert_contains, bearer, curl, identity_in, start};

#[track_caller]
fn assert_denied<T>(result: Result<T, ClientError>) {
    let error = result.err().expect("it was allowed");
    assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_gives_no_access_to_the_private_files_of_others() {
    let cluster = start(2, "").await;
    let ((_, ann), (_, bob)) = (add_user(&cluster, "ann").await, add_user(&cluster, "bob").await);
    let (contents, mode) = (bytes(1, 200_000), |bits| Permissions::new(bits).unwrap());
    ann.write("/ann/private", &contents).await.unwrap();
    bob.write("/bob/own", b"own").await.unwrap();
    assert_denied(bob.fsck("/ann", false).try_collect::<Vec<_>>().await);
    ann.set_permissions("/ann", mode(0o755)).await.unwrap();
    ann.set_permissions("/ann/private", mode(0o600)).await.unwrap();

    assert_denied(bob.read("/ann/private").await);
    assert_denied(bob.append("/ann/private").open().await);
    assert_denied(bob.truncate("/ann/private", 1).await);
    assert_denied(bob.copy("/ann/private", "/bob/copy", CopyOptions::default()).await);
    assert_denied(bob.concat("/bob/own", &["/ann/private"], ConcatOptions::default()).await);
    assert_denied(bob.set_permissions("/ann/private", mode(0o644)).await);
    assert_denied(bob.delete("/ann/private", false).await);
    assert_denied(bob.report().await);
    assert_denied(bob.create_access_key("ann", None).await);
    if let Ok(pretender) = bob.acting_as("ann") {
        assert_denied(pretender.read("/ann/private").await);
    }

    // A new group membership takes effect at the next call.
    cluster.doldam_ok(&["admin", "group", "add", "team", "bob"]);
    cluster.doldam_ok(&["chgrp", "team", "/ann/private"]);
    ann.set_permissions("/ann/private", mode(0o640)).await.unwrap();
    bob.copy("/ann/private", "/bob/copy", CopyOptions::default()).await.unwrap();
    bob.concat("/bob/own", &["/bob/copy"], ConcatOptions::default()).await.unwrap();
    assert!(bob.read("/bob/own").await.unwrap() == [b"own", &contents[..]].concat());
    cluster.doldam_ok(&["admin", "group", "remove", "team", "bob"]);
    assert_denied(bob.read("/ann/private").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_id_gives_no_access_to_the_leases_and_outcomes_of_another_user() {
    let cluster = start(1, "").await;
    let (ann, bob) = (add_user(&cluster, "ann").await.0, add_user(&cluster, "bob").await.0);
    let channel = grpc::channel(client_net(&ann), cluster.address(), DEADLINE).unwrap();
    let mut service = ClientServiceClient::new(channel);
    let ann = ann.key.expose();
    let bob = bob.key.expose();
    let id = |sequence| {
        Some(RequestId {
            client_id: vec![1; 16].into(),
            sequence,
            answered_below: 1,
            ignores_quotas: false,
            fence: None,
        })
    };
    let create =
        CreateRequest { request: id(1), path: "/ann/open".to_owned(), ..CreateRequest::default() };
    let inode_id =
        service.create(with_bearer(create.clone(), &ann)).await.unwrap().get_ref().inode_id;

    let replayed = service.create(with_bearer(create.clone(), &bob)).await;
    assert_eq!(replayed.unwrap_err().code(), Code::PermissionDenied);
    let complete = CompleteRequest { request: id(2), inode_id, ..CompleteRequest::default() };
    assert!(service.complete(with_bearer(complete.clone(), &bob)).await.is_err());
    assert_eq!(
        service.create(with_bearer(create, &ann)).await.unwrap().get_ref().inode_id,
        inode_id
    );
    service.complete(with_bearer(complete, &ann)).await.unwrap();
}

/// Returns the encodings in which a secret could be stored or printed.
fn forms(secret: &[u8]) -> [Vec<u8>; 3] {
    let hex = secret.iter().fold(String::new(), |text, byte| format!("{text}{byte:02x}"));
    let list = format!("{:?}", &secret[secret.len() - 16..]);
    [secret.to_vec(), hex.into_bytes(), list.trim_matches(['[', ']']).as_bytes().to_vec()]
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_names_users_and_refusals_and_no_file_reveals_a_secret() {
    let directory = tempfile::tempdir().unwrap();
    let audit = directory.path().join("audit.log");
    let mut cluster = start(1, &format!("audit_log = \"{}\"", audit.display())).await;
    for server in [&mut cluster.namenode, &mut cluster.datanodes[0].server] {
        assert!(server.stop());
        server.command().arg("-vvv");
        server.restart();
    }
    cluster.add_datanode("/r1");
    cluster.wait_until_live(2).await;
    let (token, (key, ann)) = (cluster.join_token("datanode"), add_user(&cluster, "ann").await);
    let http = format!("https://{}", cluster.namenodes[0].http.as_ref().unwrap());
    ann.write("/ann/file", b"data").await.unwrap();
    assert_eq!(
        curl(
            &cluster,
            &["--header", &bearer(&key.key.expose()), &format!("{http}/files/ann/file")]
        )
        .0,
        200
    );
    cluster.doldam_ok(&["chmod", "755", "/"]);
    assert_denied(ann.mkdir("/forbidden", false).await);
    cluster.doldam_ok(&["admin", "key", "revoke", "ann", "--all"]);
    assert_denied(ann.stat("/").await);
    cluster.doldam_ok(&["admin", "backup", directory.path().join("backup").to_str().unwrap()]);
    fs::write(directory.path().join("metrics"), curl(&cluster, &[&format!("{http}/metrics")]).1)
        .unwrap();
    let misplaced = cluster.doldam(&["--credentials", &key.key.expose(), "ls", "/"]);
    fs::write(directory.path().join("error"), misplaced.stderr).unwrap();
    assert!(cluster.namenode.stop());
    // A running datanode could rename a file between the listing and the read below.
    cluster.datanodes.iter_mut().for_each(|node| node.server.kill());

    let text = fs::read_to_string(&audit).unwrap();
    let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let by_ann = |line: &&Value| line["user"] == "ann" && line["authenticated"] == true;
    assert!(
        lines.iter().filter(by_ann).any(|line| line.to_string().contains("/ann/file")),
        "{text}"
    );
    assert!(
        lines.iter().filter(by_ann).any(|line| line.to_string().contains("/forbidden")),
        "{text}"
    );
    assert_contains(&text, "UNAUTHENTICATED");

    let (dir, admin) = (&cluster.namenodes[0].dir, cluster.own_credentials().unwrap().key);
    let keyring =
        secret_file::read(Seams::system().disk.as_ref(), &dir.join("security/cluster.key"));
    let keyring: KeyringRecord = keyring.unwrap().unwrap();
    let mut secrets: Vec<Vec<u8>> = ["doldam-key-1.", "doldam-join-1."].map(Into::into).into();
    let join_secret = token.parse::<doldam_client::security::JoinToken>().unwrap().secret;
    for secret in [&admin.secret.0[..], &key.key.secret.0, &join_secret.0, &keyring.keys[0].secret]
    {
        secrets.extend(forms(secret));
    }
    // Also search for the header that all PKCS #8 keys on P-256 share, so that a leak of the CA's key is detected too.
    secrets.push(identity_in(dir).private_key[..30].to_vec());
    for file in [cluster.folder(), directory.path()].into_iter().flat_map(files_below) {
        if file.ends_with("admin.credentials") || file.parent().unwrap().ends_with("security") {
            assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
            continue;
        }
        let contents = fs::read(&file).unwrap();
        for (index, secret) in secrets.iter().enumerate() {
            let found = contents.windows(secret.len()).any(|it| it[0] == secret[0] && it == secret);
            assert!(!found, "{} contains secret {index}", file.display());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inaccessible_entry_does_not_stop_the_trash_commands() {
    let cluster = start(1, "").await;
    let (credentials, bob) = add_user(&cluster, "bob").await;
    let file = cluster.folder().join("bob.credentials");
    fs::write(&file, credentials.expose()).unwrap();
    bob.mkdir("/bob/a-team/inner", true).await.unwrap();
    bob.write("/bob/own", b"own").await.unwrap();
    let locked = bob.trash("/bob/a-team", true).await.unwrap();
    bob.trash("/bob/own", false).await.unwrap();
    cluster.doldam_ok(&["chown", "admin", locked.as_str()]);
    cluster.doldam_ok(&["chmod", "700", locked.as_str()]);

    for (command, code, entries) in [("ls", 4, 2), ("empty", 4, 0), ("ls", 5, 1), ("empty", 5, 0)] {
        let output = cluster.doldam(&["--credentials", file.to_str().unwrap(), "trash", command]);
        assert_eq!(output.status.code(), Some(code), "{command}: {output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stdout).lines().count(), entries, "{output:?}");
        assert_contains(&String::from_utf8_lossy(&output.stderr), locked.as_str());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fsck_is_denied_for_an_empty_private_subdirectory_and_audited_with_its_result() {
    let directory = tempfile::tempdir().unwrap();
    let audit = directory.path().join("audit.log");
    let mut cluster = start(1, &format!("audit_log = \"{}\"", audit.display())).await;
    let (_, ann) = add_user(&cluster, "ann").await;
    cluster.doldam_ok(&["mkdir", "/ann/private"]);
    ann.fsck("/ann", false).try_collect::<Vec<_>>().await.unwrap();
    cluster.doldam_ok(&["chmod", "700", "/ann/private"]);
    assert_denied(ann.fsck("/ann", false).try_collect::<Vec<_>>().await);
    assert!(cluster.namenode.stop());

    let text = fs::read_to_string(&audit).unwrap();
    let lines = text.lines().filter(|line| line.contains("Fsck"));
    let results: Vec<Value> =
        lines.map(|line| serde_json::from_str::<Value>(line).unwrap()["result"].take()).collect();
    assert_eq!(results, ["ok", "ACCESS_DENIED"], "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tracked_reader_follows_renames_only_to_where_its_user_could_find_the_file() {
    let cluster = start(1, "").await;
    let (_, ann) = add_user(&cluster, "ann").await;
    let (_, bob) = add_user(&cluster, "bob").await;
    let mode = |bits| Permissions::new(bits).unwrap();
    let inode = Some(ann.write("/ann/f", b"first").await.unwrap().status.inode);
    ann.set_permissions("/ann", mode(0o755)).await.unwrap();
    ann.mkdir("/ann/d", false).await.unwrap();
    ann.rename("/ann/f", "/ann/d/secret", false).await.unwrap();
    for (directory, file) in [(0o700, 0o644), (0o755, 0o600), (0o711, 0o644)] {
        ann.set_permissions("/ann/d", mode(directory)).await.unwrap();
        ann.set_permissions("/ann/d/secret", mode(file)).await.unwrap();
        let error = bob.open_tracked("/ann/f", inode).await.unwrap_err();
        assert!(error.is_not_found() && !error.to_string().contains("/ann/d"), "{error}");
    }
    ann.set_permissions("/ann/d", mode(0o755)).await.unwrap();
    ann.write("/ann/f", b"second").await.unwrap();
    let reader = bob.open_tracked("/ann/f", inode).await.unwrap();
    assert_eq!(reader.read_at(0, 10).await.unwrap(), "first");
    ann.delete("/ann/d", true).await.unwrap();
    assert_eq!(ann.open_tracked("/ann/f", inode).await.unwrap_err().kind(), ErrorKind::Stale);
}
