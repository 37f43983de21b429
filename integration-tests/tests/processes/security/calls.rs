//! Tests every RPC with every kind of credential.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use doldam_client::security::{SecurityAction, ServerRole};
use doldam_integration_tests::cluster::security::{client_net, with_bearer};
use doldam_integration_tests::cluster::{Cluster, DEADLINE};
use doldam_proto::FsError;
use doldam_runtime::grpc;
use doldam_runtime::net::{Net, RealNet};
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

use super::kerberos_http::{Login, start_kerberized};
use super::{add_user, identity_in, invalid_keys, net_with, project, source, start, start_gateway};

/// A `token` is a key that is derived from the superuser's.
const USERS: &[&str] = &["user", "superuser", "token"];
const ANYONE: &[&str] = &["user", "superuser", "token", "namenode", "datanode", "gateway"];

/// The callers that are allowed to make each RPC. All other callers must be refused.
const RULES: &[(&str, &str, &[&str])] = &[
    (
        "ClientService",
        "Mkdir Create AllocateBlock CommitBlocks Complete Concat RecoverBlock Flush Append Abandon RenewLease Locate \
         Stat StatBatch List Rename Delete Trash ListTrash SetReplication SetTimes SetAttributes SetXattr RemoveXattr \
         GetXattrs GetAcl ChangeAcl SetPolicy CreateSnapshot DeleteSnapshot RenameSnapshot Batch ChangeEntry \
         ChangeObject StatObject ListKeys ListUploads ListParts SetErasurePolicy GetErasurePolicy ListErasurePolicies \
         ListLifecycles HistoryStatus ListHistory PlanUndo ChangeSnapshots DescribeSnapshot ListSchedules \
         BeginPatch SetLocks TestLock",
        USERS,
    ),
    // An empty `ListUserQuotas` request asks for the quotas of all users.
    ("ClientService", "ListUserQuotas", &["superuser", "token"]),
    ("ClientService", "SetUserQuota ChangeHistory", &["superuser"]),
    ("ClientService", "ReportBadReplica", &["user", "superuser", "token", "datanode"]),
    ("ClientService", "Hello", ANYONE),
    ("MemberService", "Members Watch", ANYONE),
    ("MemberService", "Handover RemoveMember", &["superuser"]),
    ("AdminService", "Fsck Explain ListManaged", USERS),
    (
        "AdminService",
        "Report Repair SetNodeMode Balance DiscardUnknown ForgetNode ResumeRepair SetSafeMode ChangeDisk RecoverLease",
        &["superuser"],
    ),
    ("AdminService", "Activity ScaleNodes", &["superuser"]),
    ("BackupService", "Backup", &["superuser"]),
    ("BackupService", "BackUpBeforeStop", &["namenode", "datanode"]),
    ("DatanodeService", "Register Heartbeat LocateStripe OfferParity", &["datanode"]),
    ("HadoopService", "Call", USERS),
    ("HadoopService", "ResumeBlock ReportBlock ExtendLogin", &["datanode"]),
    ("PeerService", "Join Exchange Snapshot ReadLog", &["namenode"]),
    ("SecurityService", "WhoAmI RenewToken Totals", USERS),
    ("SecurityService", "DeriveKey S3Key StartSession EndSession", &["user", "superuser"]),
    ("SecurityService", "SignIn KerberosSignIn", &["namenode", "gateway"]),
    ("SecurityService", "SecurityStatus KerberosStatus ListUsers Manage", &["superuser"]),
    ("SecurityService", "Enroll", &["join token"]),
    ("SecurityService", "Sync", &["namenode", "datanode", "gateway", "expired certificate"]),
];

/// Returns the paths of all RPCs that the protobuf files declare.
pub(super) fn declared() -> BTreeSet<String> {
    let (mut paths, mut service) = (BTreeSet::new(), String::new());
    for file in fs::read_dir(project().join("proto/wire/doldam/v1")).unwrap() {
        for line in source(file.unwrap().path()).lines() {
            let mut words = line.split([' ', '(']).filter(|word| !word.is_empty());
            match (words.next(), words.next()) {
                (Some("service"), Some(name)) => name.clone_into(&mut service),
                (Some("rpc"), Some(name)) => {
                    _ = paths.insert(format!("/doldam.v1.{service}/{name}"));
                }
                _ => {}
            }
        }
    }
    paths
}

/// Sends every RPC with an empty message, and returns the paths of those that passed authorization.
async fn admitted(
    cluster: &Cluster,
    net: impl Fn() -> Arc<dyn Net>,
    secret: Option<&str>,
) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    let mut calls = Vec::from_iter(declared());
    // This call ends a Kerberos login, so it comes last.
    calls.sort_by_key(|path| path.ends_with("/EndSession"));
    for path in calls {
        let channel = grpc::channel(net(), cluster.address(), DEADLINE).unwrap();
        let mut request = secret.map_or_else(|| Request::new(()), |secret| with_bearer((), secret));
        // Claim to be `admin` in the request headers. Neither header may grant any access.
        request.metadata_mut().insert("doldam-user", "admin".parse().unwrap());
        if secret.is_some() {
            request.metadata_mut().insert("doldam-acting-as", "admin".parse().unwrap());
        }
        let mut client = tonic::client::Grpc::new(channel);
        let codec = ProstCodec::<(), ()>::default();
        client.ready().await.unwrap();
        let is_refused = match client.server_streaming(request, path.parse().unwrap(), codec).await
        {
            Ok(_) => false,
            Err(status) => {
                assert_ne!(
                    status.code(),
                    Code::Unimplemented,
                    "the namenode has no rule for {path}"
                );
                status.code() == Code::Unauthenticated
                    || matches!(FsError::from_status(&status), Some(FsError::SuperuserOnly { .. }))
            }
        };
        paths.extend((!is_refused).then_some(path));
    }
    paths
}

fn rules() -> BTreeMap<String, &'static [&'static str]> {
    let rules = RULES.iter().flat_map(|(service, methods, callers)| {
        methods.split(' ').map(move |method| (format!("/doldam.v1.{service}/{method}"), *callers))
    });
    rules.collect()
}

fn allowed(caller: &str) -> BTreeSet<String> {
    rules().into_iter().filter(|(_, callers)| callers.contains(&caller)).map(|it| it.0).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn no_key_from_kerberos_administers_the_cluster_or_outlasts_its_denial() {
    let (cluster, _keytab) = start_kerberized(0, "").await;
    let tls = client_net(&cluster.own_credentials().unwrap());
    let any_token = &allowed("token") & &allowed("user");
    let mut keys = Vec::new();
    for (login, name, further) in [
        (Login::Proxy, "ann", ""),
        (Login::DelegationToken, "ann", ""),
        (Login::DelegationToken, "admin", "ListUserQuotas"),
        (Login::Ticket, "ann", "DeriveKey EndSession S3Key"),
        (
            Login::Ticket,
            "admin",
            "Activity Repair Report ListUserQuotas DeriveKey EndSession ListUsers Manage S3Key",
        ),
    ] {
        let key = login.credentials(&cluster, name).key.expose();
        let admitted = admitted(&cluster, || Arc::clone(&tls), Some(&key)).await;
        assert!(admitted.is_superset(&any_token), "{login:?} of {name}: {admitted:?}");
        let names = admitted.difference(&any_token).map(|path| path.rsplit_once('/').unwrap().1);
        assert_eq!(names.collect::<Vec<_>>().join(" "), further, "{login:?} of {name}");
        keys.push(login.credentials(&cluster, name).key.expose());
    }
    // `Manage` passes the guard, and then refuses every change.
    let admin = cluster.client_with(Login::Ticket.credentials(&cluster, "admin")).await.unwrap();
    let refusal = admin.create_access_key("admin", None).await.unwrap_err().to_string();
    assert!(refusal.contains("use an access key"), "{refusal}");
    cluster.doldam_ok(&["admin", "security", "deny", "kerberos"]);
    for key in keys {
        assert_eq!(admitted(&cluster, || Arc::clone(&tls), Some(&key)).await, BTreeSet::new());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_admits_exactly_the_callers_of_its_rule() {
    assert_eq!(rules().into_keys().collect::<BTreeSet<_>>(), declared(), "give each RPC a rule");

    let mut cluster = start(1, "certificate_lifetime = \"15s\"").await;
    let (foreign, expired) = (start(1, "").await, identity_in(&cluster.datanodes[0].dir));
    let (admin, own) = (cluster.client().await, cluster.own_credentials().unwrap());
    let (plain, tls) = (Arc::new(RealNet) as Arc<dyn Net>, client_net(&own));
    let check =
        async |cluster: &Cluster, caller: &str, net: &Arc<dyn Net>, secret: Option<&str>| {
            let admitted = admitted(cluster, || Arc::clone(net), secret).await;
            assert_eq!(admitted, allowed(caller), "as {caller}");
        };

    check(&cluster, "plain", &plain, None).await;
    check(&cluster, "plain with a key", &plain, Some(&own.key.expose())).await;
    check(&cluster, "nobody", &tls, None).await;
    for (caller, key) in invalid_keys(&cluster, &foreign).await {
        check(&cluster, caller, &tls, Some(&key)).await;
    }
    check(&cluster, "user", &tls, Some(&add_user(&cluster, "ann").await.0.key.expose())).await;

    let derived = admin.derive_key(Duration::from_hours(1)).await.unwrap().key.expose();
    check(&cluster, "token", &tls, Some(&derived)).await;
    admin.change_security(SecurityAction::RotateCredentialKey).await.unwrap();
    check(&cluster, "token of a former credential key", &tls, Some(&derived)).await;

    let token = cluster.join_token("datanode");
    check(&cluster, "join token", &tls, Some(&token)).await;
    admin.change_security(SecurityAction::RevokeJoinTokens).await.unwrap();
    check(&cluster, "revoked join token", &tls, Some(&token)).await;
    check(&cluster, "foreign join token", &tls, Some(&foreign.join_token("datanode"))).await;
    let short = admin.create_join_token(ServerRole::Datanode, Duration::from_millis(1), 1).await;

    let (mut gateway, address) = start_gateway(&cluster, "gateway", &[]).await;
    let servers = [
        ("namenode", cluster.namenodes[0].dir.clone()),
        ("datanode", cluster.datanodes[0].dir.clone()),
        ("gateway", cluster.folder().join("gateway")),
        ("foreign namenode", foreign.namenodes[0].dir.clone()),
        ("foreign datanode", foreign.datanodes[0].dir.clone()),
    ];
    for (caller, dir) in &servers {
        // On a busy machine, all calls together take longer than a certificate is valid.
        let current = || net_with(&cluster, &identity_in(dir));
        assert_eq!(admitted(&cluster, current, None).await, allowed(caller), "as {caller}");
    }
    check(&cluster, "expired join token", &tls, Some(&short.unwrap().expose())).await;

    let end = Duration::from_millis(expired.certificate.as_ref().unwrap().expires_ms + 1000);
    let is_over = || async { (SystemTime::UNIX_EPOCH.elapsed().unwrap() > end).then_some(()) };
    cluster.until("the datanode's first certificate has expired", is_over).await;
    check(&cluster, "expired certificate", &net_with(&cluster, &expired), None).await;
    // The write succeeds only if all servers have renewed their certificates without a restart.
    cluster.client().await.write("/renewed", b"data").await.unwrap();
    check(&cluster, "superuser", &tls, Some(&own.key.expose())).await;

    admin.revoke_server(&address).await.unwrap();
    admin.revoke_server(&cluster.datanodes[0].address).await.unwrap();
    assert_ne!(gateway.wait_for_exit().await, 0);
    cluster.datanodes[0].server.kill();
    for (_, dir) in &servers[1..3] {
        check(&cluster, "revoked server", &net_with(&cluster, &identity_in(dir)), None).await;
    }
}
