//! Tests of the accepted spellings of values in flags, environment variables and the configuration file.

use crate::support::{Cluster, Finished, Home, Server, finish};

/// Runs a command that parses everything but needs no cluster.
fn offline(home: &Home, variables: &[(&str, &str)], arguments: &[&str]) -> Finished {
    let mut command = home.command();
    command.envs(variables.iter().copied()).args(["completions", "BASH"]).args(arguments);
    finish(&mut command, b"")
}

#[test]
fn flags_accept_common_spellings() {
    let home = Home::new();
    for flag in [
        "--timeout=5",
        "--timeout=5 s",
        "--timeout=5sec",
        "--timeout=1.5S",
        "--hedge=OFF",
        "--hedge=0.05s .. 1 s",
        "--color=Never",
        "--namenode=nn1, hdfs://nn2/,::1",
    ] {
        offline(&home, &[], &[flag]).ok();
    }
    offline(&home, &[], &["--timeout=1M"]).expect(2).says(&["minutes or months"]);
    offline(&home, &[], &["--namenode=8020"]).expect(2).says(&["the host is missing"]);
}

#[test]
fn an_age_or_a_lifetime_needs_a_unit() {
    let home = Home::new();
    for line in [
        "trash empty --older-than 7",
        "uploads abort /bucket --older-than 7",
        "lifecycle set /bucket --expire-after 30",
        "ec set rs-3-2 /cold --after 1.5",
        "admin key create ann --expires-in 90",
        "admin maintenance --for 30 1",
    ] {
        let refused = finish(home.command().args(line.split(' ')), b"");
        refused.expect(2).says(&["the unit is missing"]);
    }
    let load = |settings: &str| {
        let file = home.write("ages.toml", settings);
        offline(&home, &[], &["--config", file.to_str().unwrap()])
    };
    for value in ["3", "3.5", "'3'"] {
        let refused = load(&format!("[namenode]\ntrash_keep = {value}"));
        refused.expect(2).says(&["trash_keep", "the unit is missing"]);
        load(&format!("[client]\ntimeout = {value}")).ok();
    }
    for value in ["0", "'0'", "'3d'"] {
        load(&format!("[namenode]\ntrash_keep = {value}")).ok();
    }
}

#[test]
fn a_block_size_in_decimal_units_means_the_binary_size() {
    let cluster = Cluster::start();
    let block_bytes = |arguments: &[&str]| {
        let touch = [&["touch", "--durability", "ALL", "/a"], arguments].concat();
        cluster.run(&touch).ok();
        let status = cluster.run(&["stat", "--format", "%o", "/a"]).ok();
        cluster.run(&["rm", "--skip-trash", "/a"]).ok();
        status.text().trim().parse::<u64>().unwrap()
    };
    for size in ["64MB", "64Mi", "64 mb"] {
        assert_eq!(block_bytes(&["--block-size", size]), 64 << 20, "{size}");
    }
    cluster.home().write("c.toml", "[client]\nblock_size = '256KB'\ndurability = 'One'");
    assert_eq!(block_bytes(&["--config", "c.toml"]), 256 << 10);
    cluster.run(&["touch", "--block-size", "100MB", "/a"]).expect(2).says(&["such as 128MiB"]);
}

#[test]
fn empty_variables_are_unset_and_padding_is_ignored() {
    let cluster = Cluster::start();
    let mut command = cluster.command();
    for name in "USER CONFIG TIMEOUT HEDGE COLOR LOG REPLICATION BLOCK_SIZE DURABILITY".split(' ') {
        command.env(format!("DOLDAM_{name}"), "");
    }
    command.env("DOLDAM_NAMENODE", format!(" {} \r", cluster.address));
    command.env("DOLDAM_UMASK", "077\r").env("DOLDAM_PARALLEL", " 2").env("DOLDAM_JSON", "0 ");
    let stored = finish(command.args(["put", "-", "/a"]), b"input").ok();
    assert!(!stored.text().starts_with('{'), "{}", stored.text());
    assert_eq!(cluster.content("/a"), b"input");
    assert!(cluster.run(&["ls", "-l", "/a"]).ok().text().contains("-rw-------"));
}

#[test]
fn an_error_names_the_variable_that_supplied_the_value() {
    let home = Home::new();
    for (variable, value) in [
        ("DOLDAM_TIMEOUT", "soon"),
        ("DOLDAM_COLOR", "red"),
        ("DOLDAM_NAMENODE", "127.0.0.1:1,127.0.0.1:x"),
        ("DOLDAM_REPLICATION", "99"),
        ("DOLDAM_CONFIG", "missing.toml"),
    ] {
        let mut command = home.command();
        command.env("DOLDAM_NAMENODE", "127.0.0.1:1").env(variable, value);
        finish(command.args(["bench", "io"]), b"").expect(2).says(&[variable]);
    }
    for (variable, value, server) in
        [("DOLDAM_RACK", "r1", "datanode"), ("DOLDAM_DEAD_AFTER", "1s", "namenode")]
    {
        let mut command = home.command();
        command.env("DOLDAM_NAMENODE", "127.0.0.1:1").env(variable, value);
        finish(command.args([server, "--dir", "d", "--listen", "127.0.0.1:0"]), b"")
            .says(&[variable]);
    }
    let typed = offline(&home, &[("DOLDAM_TIMEOUT", "1s")], &["--timeout", "soon"]).expect(2);
    assert!(!typed.says(&["--timeout"]).stderr.contains("DOLDAM_TIMEOUT"));
    offline(&home, &[("DOLDAM_QUIET", "1")], &["-v"]).ok();
    offline(&home, &[], &["-q", "-v"]).expect(2);
}

#[test]
fn the_namenode_may_be_one_string_in_the_configuration_file() {
    let cluster = Cluster::start();
    let (home, address) = (Home::new(), &cluster.address);
    let plain = format!("namenode = '{address}'\r\n");
    let utf16 = format!("\u{feff}{plain}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for text in [
        plain.into_bytes(),
        utf16,
        format!("\u{feff}[client]\nnamenode = 'hdfs://{address}'\ntimeout = 30.5").into_bytes(),
        format!("[client]\nnamenodes = ' {address} '").into_bytes(),
    ] {
        home.write("c.toml", text);
        // Mixing a URI with a plain path works only if the URI names the configured cluster, so success shows that the
        // setting was parsed correctly.
        home.run(&["--config", "c.toml", "df", "/", &format!("hdfs://{address}/")]).ok();
    }
}

#[test]
fn a_host_without_a_port_means_port_8020() {
    let home = Home::new();
    home.write("c.toml", "namenode = '127.0.0.2'");
    for option in ["--config=c.toml", "--namenode=127.0.0.2"] {
        let refused = home.run(&[option, "cat", "/a", "hdfs://127.0.0.3/a"]).expect(2);
        refused.says(&["cluster at 127.0.0.3:8020", "cluster at 127.0.0.2:8020"]);
    }
}

#[tokio::test]
async fn the_library_accepts_a_uri_as_its_namenode() {
    let cluster = Cluster::start();
    let client = doldam_client::Client::connect(&format!("hdfs://{}/", cluster.address)).await;
    assert!(client.unwrap().stat("/").await.unwrap().is_dir());
}

#[test]
fn a_datanode_accepts_the_same_spellings() {
    let home = Home::of_servers("default_block_bytes = '1MB'\nheartbeat = '0.5 S'");
    let namenode = Server::start(&home, &["namenode", "--dir", "n", "--listen", "127.0.0.1:0"]);
    let settings =
        format!("[datanode]\nnamenode = 'hdfs://{}'\nsmall_log_bytes = '1Mi'", namenode.address);
    home.write("d.toml", settings);
    let line = "datanode --config d.toml --dir d --listen 127.0.0.1:0";
    let datanode = Server::start(&home, &line.split(' ').collect::<Vec<_>>());
    crate::support::until(|| {
        let report = home.run(&["--namenode", &namenode.address, "admin", "report"]);
        report.text().contains(&datanode.address).then_some(())
    });
}

#[test]
fn a_configuration_error_names_the_line_and_the_key_as_written() {
    let home = Home::new();
    for (text, reason) in [
        ("\nnamenode = 'nn:x'", "c.toml:2: namenode: invalid port"),
        ("[datanode]\nnamenode = ''", "c.toml:2: namenode: the host is missing"),
        ("namenode = 'a'\n[client]\nnamenodes = ['b']", "set twice"),
        ("[client]\n\nparallel = 0", "c.toml:3: parallel: 0 is not in"),
        ("[client]\numask = 22", "c.toml:2: umask: write the umask as an octal string"),
        ("[namenode]\ndefault_block_bytes = 5", "c.toml:2: default_block_bytes: the block size"),
    ] {
        home.write("c.toml", text);
        offline(&home, &[], &["--config", "c.toml"]).expect(2).says(&[reason]);
    }
}

#[test]
fn a_lone_path_is_reported_as_lacking_its_target() {
    let home = Home::new();
    for (command, missing) in [
        ("put", "REMOTE"),
        ("append", "REMOTE"),
        ("getmerge", "LOCAL"),
        ("cp", "TARGET"),
        ("mv", "TARGET"),
    ] {
        home.run(&[command, "/a"]).expect(2).says(&[&format!("provided:\n  <{missing}>\n")]);
    }
}

#[test]
fn help_shows_own_options_and_examples_before_the_global_options() {
    let home = Home::new();
    for (line, own) in [
        ("put --help", "--overwrite"),
        ("put -h", "--overwrite"),
        ("help ls", "--reverse"),
        ("quota set --help", "--space"),
        ("--help", "Manage files:"),
    ] {
        let help = home.run(&line.split(' ').collect::<Vec<_>>()).ok();
        let parts = [own, "\nExamples:", "\nGlobal options:", "--umask <BITS>"];
        let positions = parts.map(|part| help.text().find(part));
        assert!(positions[0].is_some() && positions.is_sorted(), "{line}:\n{}", help.text());
        assert_eq!(help.text().matches("--umask <BITS>").count(), 1, "{line}");
    }
}

#[test]
fn the_gateways_read_the_configuration_file_and_flags_override_it() {
    let cluster = Cluster::with_datanodes(1);
    let home = Home::new();
    for name in ["s3", "web"] {
        let settings =
            format!("namenode = '{}'\n[{name}]\nlisten = '127.0.0.2:0'\n", cluster.address);
        home.write("c.toml", &settings);
        let configured = Server::start(&home, &[name, "--config=c.toml"]);
        assert!(configured.address.contains("127.0.0.2:"), "{}", configured.address);
        let typed = Server::start(&home, &[name, "--config=c.toml", "--listen=127.0.0.1:0"]);
        assert!(typed.address.contains("127.0.0.1:"), "{}", typed.address);
        home.write("c.toml", settings + "https_key = 'key.pem'");
        home.run(&[name, "--config=c.toml"]).expect(2).says(&["`https_certificate`"]);
    }
}
