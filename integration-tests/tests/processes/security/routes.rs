//! Tests every HTTP route with every kind of credential, on a namenode and on a gateway.

use std::collections::BTreeSet;

use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::disk_fault::files_below;
use doldam_integration_tests::test_size;

use super::kerberos_http::{negotiate, start_kerberized};
use super::{add_user, bearer, curl, invalid_keys, project, source, start, start_gateway};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// The route needs no key, and is also served over plain HTTP.
    Monitoring,
    /// The route needs no key, and reveals nothing about the cluster.
    Public,
    User,
    Superuser,
    /// Only a Kerberos ticket is accepted.
    Ticket,
}

/// For each route: its pattern in the source code, the methods and path to request, and the access rule.
const RULES: &[(&str, &str, &str, Rule)] = &[
    ("\"/health\"", "GET", "/health", Rule::Monitoring),
    ("\"/healthz\"", "GET", "/healthz", Rule::Monitoring),
    ("\"/livez\"", "GET", "/livez", Rule::Monitoring),
    ("\"/readyz\"", "GET", "/readyz", Rule::Monitoring),
    ("\"/metrics\"", "GET", "/metrics", Rule::Monitoring),
    ("\"/jmx\"", "GET", "/jmx", Rule::Monitoring),
    ("\"/fsck\"", "GET OPTIONS", "/fsck?path=/ann", Rule::User),
    ("\"/\"", "GET", "/", Rule::Public),
    // The static files of the web UI.
    ("path", "GET", "/page/login.js", Rule::Public),
    ("\"/api/logout\"", "POST", "/api/logout", Rule::Public),
    ("\"/api/login\"", "POST", "/api/login", Rule::User),
    ("\"/api/login-methods\"", "GET", "/api/login-methods", Rule::Public),
    ("\"/api/credentials\"", "POST", "/api/credentials", Rule::Ticket),
    ("\"/api/server\"", "GET", "/api/server", Rule::User),
    ("\"/api/trash\"", "GET", "/api/trash", Rule::User),
    ("\"/api/snapshots\"", "GET", "/api/snapshots", Rule::User),
    ("\"/api/quotas\"", "GET", "/api/quotas", Rule::User),
    ("\"/api/cluster\"", "GET", "/api/cluster", Rule::Superuser),
    ("\"/api/buckets\"", "GET", "/api/buckets", Rule::User),
    ("\"/api/uploads\"", "GET", "/api/uploads", Rule::User),
    ("\"/api/erasure\"", "GET", "/api/erasure", Rule::User),
    ("\"/api/activity\"", "GET", "/api/activity", Rule::Superuser),
    ("\"/api/users\"", "GET", "/api/users", Rule::Superuser),
    ("\"/api/keys\"", "POST", "/api/keys?user=none", Rule::Superuser),
    ("\"/api/keys\"", "DELETE", "/api/keys?user=none&id=0", Rule::Superuser),
    ("\"/files\"", "GET", "/files", Rule::User),
    ("\"/files/\"", "GET", "/files/", Rule::User),
    ("\"/files/{*path}\"", "GET PUT DELETE MKCOL MOVE COPY PATCH", "/files/ann/x", Rule::User),
    ("PREFIX", "GET", "/webhdfs/v1?op=GETHOMEDIRECTORY", Rule::User),
    ("&format!(\"{PREFIX}/\")", "GET", "/webhdfs/v1/?op=LISTSTATUS", Rule::User),
    (
        "&format!(\"{PREFIX}/{{*path}}\")",
        "GET PUT POST DELETE",
        "/webhdfs/v1/ann/x?op=NONE",
        Rule::User,
    ),
];

/// Returns the first argument of every `.route(` call in the HTTP servers' source code.
fn declared() -> BTreeSet<String> {
    let directories = ["gateway/web/src", "gateway/webhdfs/src", "namenode/src", "cli/src"];
    let files = directories.iter().flat_map(|directory| files_below(&project().join(directory)));
    let files = files.chain([project().join("proto/runtime/src/http.rs")]);
    let mut routes = BTreeSet::new();
    for text in files.filter(|file| file.extension().is_some_and(|it| it == "rs")).map(source) {
        if text.contains("use axum::") {
            let arguments = text.split(".route(").skip(1).filter_map(|rest| rest.split_once(','));
            routes.extend(arguments.map(|(first, _)| first.trim().to_owned()));
        }
    }
    routes
}

/// Sends a request and returns whether it passed authorization.
fn is_admitted(cluster: &Cluster, method: &str, url: &str, header: Option<String>) -> bool {
    let header = header.unwrap_or_else(|| "X-None: 1".to_owned());
    let (status, printed) = curl(cluster, &["--request", method, "--header", &header, url]);
    assert!(status != 0 && status < 500, "{method} {url}: {status} {printed}");
    !matches!(status, 307 | 401 | 403)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_admits_exactly_the_tickets_of_its_rule() {
    let (cluster, _keytab) = start_kerberized(1, "").await;
    add_user(&cluster, "ann").await;
    cluster.doldam_ok(&["admin", "user", "create", "unlisted", "--superuser"]);
    for (_, methods, path, rule) in RULES {
        let url = format!("https://{}{path}", cluster.namenodes[0].http.as_ref().unwrap());
        let is_open = matches!(rule, Rule::Monitoring | Rule::Public);
        for method in methods.split(' ') {
            let names = [None, Some("unlisted"), Some("ann"), Some("admin")];
            let found = names.map(|name| is_admitted(&cluster, method, &url, name.map(negotiate)));
            let creates_key = method == "POST" && path.starts_with("/api/keys");
            assert_eq!(
                found,
                [is_open, is_open, *rule != Rule::Superuser, !creates_key],
                "{method} {path}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_admits_exactly_the_callers_of_its_rule() {
    let listed: BTreeSet<String> = RULES.iter().map(|rule| rule.0.to_owned()).collect();
    assert_eq!(listed, declared(), "give each HTTP route a rule");

    let (cluster, foreign) = (start(1, "").await, start(0, "").await);
    let user = add_user(&cluster, "ann").await.0.key.expose();
    let admin = cluster.own_credentials().unwrap().key.expose();
    let mut invalid = invalid_keys(&cluster, &foreign).await;
    invalid.push(("join token", cluster.join_token("gateway")));
    let mut invalid_in_turn = invalid.iter().cycle();
    let (_gateway, gateway_address) = start_gateway(&cluster, "gateway", &[]).await;

    for server in [cluster.namenodes[0].http.as_ref().unwrap(), &gateway_address] {
        // Only namenodes serve `/jmx`.
        let is_served = |path| path != "/jmx" || *server != gateway_address;
        for (_, methods, path, rule) in RULES.iter().filter(|rule| is_served(rule.2)) {
            for method in methods.split(' ') {
                let check = |caller: &str, scheme: &str, key: Option<&str>, expected: bool| {
                    let url = format!("{scheme}://{server}{path}");
                    assert_eq!(
                        is_admitted(&cluster, method, &url, key.map(bearer)),
                        expected,
                        "{method} {url} as {caller}"
                    );
                };
                let is_open = matches!(rule, Rule::Monitoring | Rule::Public);
                let is_plain = *rule == Rule::Monitoring || *path == "/api/logout";
                check("superuser", "https", Some(&admin), *rule != Rule::Ticket);
                check("user", "https", Some(&user), is_open || *rule == Rule::User);
                check("nobody", "https", None, is_open);
                check("nobody", "http", None, is_plain);
                check("superuser", "http", Some(&admin), is_plain);
                // Unless the run has its full size, the routes take turns with the invalid keys.
                for (caller, key) in invalid_in_turn.by_ref().take(test_size(1, invalid.len())) {
                    check(caller, "https", Some(key), is_open);
                }
            }
        }
    }

    let operations = source("gateway/webhdfs/src/operation.rs");
    let is_name = |word: &&str| {
        word.len() > 3 && word.bytes().all(|it| it.is_ascii_uppercase() || it == b'_')
    };
    let names: BTreeSet<&str> = operations.split('"').filter(is_name).collect();
    assert!(names.contains("OPEN") && names.contains("SETOWNER"));
    // A single `curl` process expands the braces into one request per operation, and prints the status after each
    // response.
    let list = names.iter().copied().collect::<Vec<_>>().join(",");
    let url =
        format!("https://{gateway_address}/webhdfs/v1/?op={{{list}}}&user.name=admin&data=true");
    for method in ["GET", "PUT", "POST", "DELETE"] {
        let (status, printed) = curl(&cluster, &["--request", method, &url]);
        assert_eq!((status, printed.matches("}401").count()), (401, names.len() - 1), "{printed}");
    }
}
