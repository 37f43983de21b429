//! Tests restrictions that also hold where callers need no key.

use std::process::Command;

use doldam_integration_tests::cluster::port::ReservedPort;
use doldam_integration_tests::cluster::process::{binary, clean_environment};

use super::{curl, launch, start, wait_for_log};

#[tokio::test(flavor = "multi_thread")]
async fn the_lifecycle_rules_of_a_deleted_user_stop_on_a_permissive_cluster() {
    let cluster = start(0, "").await;
    std::fs::write(cluster.folder().join("c"), "namenode.lifecycle_interval = '100ms'").unwrap();
    let port = ReservedPort::take();
    let listen = format!("--listen=127.0.0.1:{}", port.number());
    let arguments = ["namenode", "--config=c", "--dir=p", &listen, "--secure=permissive"];
    let mut format = Command::new(binary());
    clean_environment(&mut format).current_dir(cluster.folder()).args(arguments).arg("--format");
    assert!(format.output().unwrap().status.success());
    let server = launch(&cluster, "permissive", &arguments, None);
    wait_for_log(&cluster, &server, "namenode ready at ").await;
    let run = |credentials: &str, line: &str| {
        let mut command = Command::new(binary());
        clean_environment(&mut command).current_dir(cluster.folder());
        let done =
            command.args(["--credentials", credentials]).args(line.split(' ')).output().unwrap();
        assert!(done.status.success(), "{line}: {done:?}");
    };
    let admin = "p/admin.credentials";
    run(admin, "admin user create ann --bucket logs -o ann");
    run("ann", "lifecycle set /logs --expire-after 1s");
    run(admin, "admin user delete ann");
    run(admin, "touch /logs/kept");
    wait_for_log(&cluster, &server, "who set the rules").await;
    run(admin, "stat /logs/kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_cluster_obeys_the_s3_section() {
    let cluster = start(0, "").await;
    std::fs::write(cluster.folder().join("c"), "s3.read_only = true").unwrap();
    let arguments = ["local", "--config=c", "--dir=l", "--listen=127.0.0.1:0", "--datanodes=1"];
    let server = launch(&cluster, "local", &arguments, None);
    let log = wait_for_log(&cluster, &server, "Press Ctrl-C").await;
    let url = log.lines().find_map(|line| line.strip_prefix("  S3 ")).unwrap().trim();
    let signed = [
        "--aws-sigv4",
        "aws:amz:us-east-1:s3",
        "-uann:x",
        "-Hx-amz-content-sha256:UNSIGNED-PAYLOAD",
    ];
    let status = |method: &str, path: &str| {
        curl(&cluster, &[&signed[..], &["-X", method, &format!("{url}/{path}")]].concat()).0
    };
    assert_eq!([status("GET", ""), status("PUT", "logs")], [200, 403]);
}
