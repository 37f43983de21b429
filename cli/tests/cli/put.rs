//! Tests of `put`: the content and location of uploaded files, and the state after a failure.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use crate::support::terminal::Terminal;
use crate::support::{Cluster, finish, noise, read_all, signal};

#[test]
fn files_arrive_whole_under_the_name_that_cp_would_give_them() {
    let cluster = Cluster::start();
    let content = noise(1, 300_000);
    cluster.home().write("a.bin", &content);
    cluster.home().write("b.txt", "b");

    let stored = cluster.run(&["put", "a.bin", "/renamed"]).ok();
    let digest = blake3::hash(&content).to_string();
    assert!(stored.text().starts_with("stored /renamed: 293.0 KiB in "), "{}", stored.text());
    assert!(stored.text().contains(&digest), "{}", stored.text());
    assert!(cluster.content("/renamed") == content);

    cluster.run(&["mkdir", "/d"]).ok();
    cluster.run(&["put", "a.bin", "/d"]).ok();
    cluster.run(&["put", "a.bin", "b.txt", "/d"]).expect(4).says(&["/d/a.bin", "already exists"]);
    assert!(cluster.content("/d/a.bin") == content);
    assert_eq!(cluster.content("/d/b.txt"), b"b");

    cluster.run(&["put", "a.bin", "b.txt", "/nowhere"]).expect(2).says(&["no such directory"]);
    cluster.run(&["put", "a.bin", "/nowhere/"]).expect(2).says(&["no such directory"]);
    cluster.run(&["put", "a.bin", "/no/parent"]).expect(2).says(&["cannot store /no/parent"]);
    cluster.run(&["put", "-p", "a.bin", "/no/parent"]).ok();
    cluster.run(&["put", "a.bin", "/renamed/below"]).expect(2).says(&["not a directory"]);
}

#[test]
fn an_existing_file_is_replaced_only_with_overwrite() {
    let cluster = Cluster::start();
    cluster.store("/a", "old");
    cluster.home().write("new", "new");
    cluster.run(&["put", "new", "/a"]).expect(2).says(&["/a", "already exists", "help: ", "-f"]);
    assert_eq!(cluster.content("/a"), b"old");
    cluster.run(&["put", "--overwrite", "new", "/a"]).ok();
    assert_eq!(cluster.content("/a"), b"new");
    cluster.run(&["put", "-f", "new", "/"]).ok();
    assert_eq!(cluster.content("/new"), b"new");
}

#[test]
fn a_second_source_with_the_same_destination_is_refused() {
    let cluster = Cluster::start();
    for name in ["a/x", "b/x", "c/y", "a/d/1", "b/d/2"] {
        cluster.home().write(name, name);
    }
    cluster.run(&["mkdir", "/t", "/u"]).ok();
    // The second iteration overwrites the files that the first has stored.
    for option in ["--parents", "--overwrite"] {
        let refused = cluster.run(&["put", option, "a/x", "b/x", "c/y", "/t"]).expect(4);
        refused.says(&["cannot store b/x to /t/x: a/x has the same destination", "help: "]);
        assert_eq!(cluster.content("/t/x"), b"a/x");
        assert_eq!(cluster.content("/t/y"), b"c/y");
    }
    // A source that is named twice is uploaded once.
    cluster.run(&["put", "c/y", "c/*", "/u"]).ok();
    // Directories with the same name are merged, except with `-f`, where a file of one could overwrite a file of the
    // other.
    cluster.run(&["put", "a/d", "b/d", "/u"]).ok();
    assert_eq!(cluster.run(&["ls", "/u/d"]).ok().text(), "1\n2\n");
    let refused = cluster.run(&["put", "-f", "a/d", "b/d", "/u"]).expect(4);
    refused.says(&["cannot store b/d to /u/d: a/d has the same destination"]);
    // The contents of `a/.` are not known in advance, so with `-f` it conflicts with any other source.
    for (sources, refused) in [(["a/.", "b/x"], "b/x"), (["b/x", "a/."], "a/.")] {
        let ended = cluster.run(&["put", "-f", sources[0], sources[1], "/t"]).expect(4);
        ended.says(&[&format!("cannot store {refused} to "), "has the same destination"]);
        assert_eq!(cluster.content("/t/x"), sources[0].replace('.', "x").as_bytes());
    }
}

#[test]
fn standard_input_becomes_a_file() {
    let cluster = Cluster::start();
    let content = noise(2, 3_000_000);
    let stored = cluster.run_with(&["put", "--block-size", "1MiB", "-", "/in"], &content).ok();
    assert!(stored.text().contains(&blake3::hash(&content).to_string()));
    assert!(cluster.content("/in") == content);
    cluster.run_with(&["put", "-", "/empty"], b"").ok();
    assert_eq!(cluster.content("/empty"), b"");
    cluster.run_with(&["put", "-", "/"], b"x").expect(2).says(&["standard input has no name"]);
    cluster.run(&["put", "/dev/null", "/null"]).ok();
    assert_eq!(cluster.content("/null"), b"");
}

#[test]
fn options_are_kept_with_the_file_and_shown() {
    let cluster = Cluster::start();
    cluster.home().write("x", noise(3, 200_000));
    let options = ["--replication", "2", "--block-size", "64KiB", "--durability", "one"];
    let put = [&["--json", "put"], &options[..], &["x", "/x"]].concat();
    let stored = &cluster.run(&put).ok().json()[0];
    assert_eq!(stored["path"], "/x");
    assert_eq!(stored["source"], "x");
    assert_eq!(stored["bytes"], 200_000);
    assert_eq!(stored["replication"], 2);
    assert_eq!(stored["block_bytes"], 65_536);
    assert_eq!(stored["durability"], "one");
    assert_eq!(stored["under_replicated_blocks"], 0);
    assert_eq!(stored["digest"], blake3::hash(&noise(3, 200_000)).to_string());
    let status = &cluster.run(&["--json", "stat", "/x"]).ok().json()[0];
    assert_eq!(status["durability"], "one");
    assert_eq!(status["digest"], stored["digest"]);

    // Options can also be set through environment variables.
    let mut command = cluster.command();
    command.env("DOLDAM_REPLICATION", "1").args(["--json", "put", "x", "/y"]);
    assert_eq!(finish(&mut command, b"").ok().json()[0]["replication"], 1);
}

#[test]
fn a_tree_arrives_with_its_empty_directories() {
    let cluster = Cluster::start();
    let home = cluster.home();
    for (name, content) in [("t/a", "1"), ("t/sub/b", "2"), ("t/sub/deep/c", "3"), ("t/ü ö", "4")]
    {
        home.write(name, content);
    }
    std::fs::create_dir(home.path("t/empty")).unwrap();
    let stored = cluster.run(&["put", "t", "/copy"]).ok();
    assert!(stored.text().starts_with("stored 4 files, 4 B in "), "{}", stored.text());
    let listed = cluster.run(&["ls", "-R", "/copy"]).ok();
    let expected = "/copy/a\n/copy/empty/\n/copy/sub/\n/copy/sub/b\n/copy/sub/deep/\n\
                    /copy/sub/deep/c\n/copy/ü ö\n";
    assert_eq!(listed.text(), expected);
    assert_eq!(cluster.content("/copy/sub/deep/c"), b"3");

    // If the target directory exists, the source is stored inside it under its own name.
    cluster.run(&["put", "t", "/copy"]).ok();
    assert_eq!(cluster.content("/copy/t/sub/b"), b"2");
    // `t/.` stores only the contents of the directory.
    cluster.run(&["mkdir", "/flat"]).ok();
    cluster.run(&["put", "-r", "t/.", "/flat"]).ok();
    assert_eq!(cluster.content("/flat/sub/b"), b"2");
}

#[test]
fn one_unreadable_file_of_a_tree_is_reported_and_the_rest_is_uploaded() {
    let cluster = Cluster::start();
    let home = cluster.home();
    home.write("t/a", "1");
    home.write("t/z", "2");
    symlink("nowhere", home.path("t/dangling")).unwrap();
    let stored = cluster.run(&["put", "t", "/t"]).expect(4).says(&["t/dangling"]);
    assert!(stored.text().contains("stored 2 files"), "{}", stored.text());
    assert!(stored.text().contains("1 file failed"), "{}", stored.text());
    assert_eq!(cluster.run(&["ls", "/t"]).ok().text(), "a\nz\n");
}

#[test]
fn patterns_that_the_shell_left_alone_are_expanded() {
    let cluster = Cluster::start();
    for name in ["l/a.gz", "l/b.gz", "l/c.txt", "l/m/d.gz"] {
        cluster.home().write(name, name);
    }
    cluster.run(&["mkdir", "/one", "/deep"]).ok();
    cluster.run(&["put", "l/*.gz", "/one"]).ok();
    assert_eq!(cluster.run(&["ls", "/one"]).ok().text(), "a.gz\nb.gz\n");
    cluster.run(&["put", "l/**/*.gz", "/deep"]).ok();
    assert_eq!(cluster.run(&["ls", "/deep"]).ok().text(), "a.gz\nb.gz\nd.gz\n");
    cluster.run(&["put", "l/*.zip", "/one"]).expect(2).says(&["no local file matches"]);
}

#[test]
fn a_pattern_reports_unusable_matches_and_uploads_each_file_once() {
    let cluster = Cluster::start();
    let home = cluster.home();
    for name in ["l/a.gz", "l/m/d.gz", "l/z.gz"] {
        home.write(name, name);
    }
    std::fs::write(home.path("l").join(OsStr::from_bytes(b"t\xe4.gz")), "Latin-1").unwrap();
    // Two symbolic link loops: one link points to its own directory, and the other to itself.
    symlink(".", home.path("l/current")).unwrap();
    symlink("lost", home.path("l/lost")).unwrap();
    cluster.run(&["mkdir", "/all"]).ok();
    let stored = cluster.run(&["put", "l/**/*.gz", "/all"]).expect(4);
    let stored = stored.says(&["cannot read l/lost: ", "l/t\u{fffd}.gz: the name is not UTF-8"]);
    assert!(stored.text().starts_with("stored 3 files, "), "{}", stored.text());
    assert!(stored.text().contains("2 files failed"), "{}", stored.text());
    assert_eq!(cluster.run(&["ls", "/all"]).ok().text(), "a.gz\nd.gz\nz.gz\n");
    // A file whose name is not UTF-8 can be stored under a different name.
    cluster.run(&["put", "l/t*.gz", "/all/named"]).ok();
    assert_eq!(cluster.content("/all/named"), b"Latin-1");
}

#[test]
fn quiet_prints_nothing_and_json_prints_a_record_per_file() {
    let cluster = Cluster::start();
    cluster.home().write("t/a", "1");
    cluster.home().write("t/b", "22");
    let quiet = cluster.run(&["-q", "put", "t", "/quiet"]).ok();
    assert_eq!((quiet.text(), quiet.stderr.as_str()), ("", ""));
    let mut records = cluster.run(&["--json", "put", "t", "/json"]).ok().json();
    records.sort_by_key(|record| record["path"].to_string());
    assert_eq!(records.len(), 2);
    assert_eq!(records[1]["path"], "/json/b");
    assert_eq!(records[1]["bytes"], 2);
}

#[test]
fn a_put_with_too_few_datanodes_succeeds_with_a_warning() {
    let cluster = Cluster::with_datanodes(1);
    cluster.home().write("x", "x");
    let put = ["put", "--replication", "2", "x", "/x"];
    cluster.run(&put).ok().says(&["warning: /x", "fewer replicas than requested"]);
    assert_eq!(cluster.content("/x"), b"x");
    cluster.run(&["put", "x", "/y"]).ok();
}

#[test]
fn an_interrupted_put_leaves_nothing_and_does_not_lock_the_path() {
    let cluster = Cluster::start();
    cluster.store("/kept", "old");
    let mut command = cluster.command();
    command.args(["put", "-f", "-", "/kept"]);
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = piped.spawn().unwrap();
    let mut stdin = process.stdin.take().unwrap();
    // This exceeds the pipe's buffer, so once the write returns, the command has started up and is reading its input.
    std::io::Write::write_all(&mut stdin, &noise(4, 4 << 20)).unwrap();
    signal(&process, "INT");
    let status = process.wait().unwrap();
    let said = read_all(process.stderr.take().unwrap());
    assert_eq!(status.code(), Some(130), "{said}");
    assert!(said.contains("interrupted: 0 of 1 file done"), "{said}");
    assert_eq!(said.lines().count(), 1, "{said}");
    assert_eq!(cluster.content("/kept"), b"old");
    cluster.store("/kept", "new");
    assert_eq!(cluster.content("/kept"), b"new");
}

#[test]
fn thousands_of_small_files_go_in_and_out() {
    let cluster = Cluster::start();
    let home = cluster.home();
    for directory in 0..20 {
        for file in 0..100 {
            home.write(&format!("t/{directory:02}/{file:02}"), format!("{directory} {file}"));
        }
    }
    let stored = cluster.run(&["put", "t", "/t"]).ok();
    assert!(stored.text().starts_with("stored 2,000 files, "), "{}", stored.text());
    assert_eq!(stored.stderr, "");
    cluster.run(&["get", "/t", "back"]).ok();
    let same = Command::new("diff").args(["-r", "t", "back"]).current_dir(home.path("")).output();
    assert!(same.unwrap().status.success());
}

#[test]
fn a_bar_is_drawn_on_a_terminal_in_one_line_and_nowhere_else() {
    let cluster = Cluster::start();
    cluster.home().write("x", noise(5, 3 << 20));
    let put = |options: &[&str], target: &str| {
        let mut command = cluster.command();
        command.args(options).args(["put", "x", target]);
        command
    };
    for (options, target, is_drawn) in
        [(&["--quiet"][..], "/quiet", false), (&["--json"], "/json", false), (&[], "/x", true)]
    {
        let shown = Terminal::start(put(options, target)).finish().ok();
        assert_eq!(shown.text().contains("/3.00 MiB"), is_drawn, "{options:?}: {:?}", shown.text());
        // A progress bar that wrapped onto a second line would be erased with this cursor-up sequence.
        assert!(!shown.text().contains("\x1b[1A"), "{:?}", shown.text());
    }
    let piped = finish(&mut put(&[], "/piped"), b"").ok();
    assert!(piped.stderr.is_empty() && !piped.text().contains('\x1b'), "{piped:?}");
}

#[test]
fn a_client_needs_no_more_memory_for_a_larger_file() {
    let cluster = Cluster::start();
    let length = 320 << 20;
    let run = |mebibytes: u32, arguments: &[&str], input: &[u8]| {
        // If the command exceeds the memory limit, an allocation fails and the process exits.
        let limited = format!("ulimit -d {}; exec \"$0\" \"$@\"", mebibytes << 10);
        let ours = cluster.command();
        let mut command = Command::new("sh");
        command.args(["-c", &limited]).arg(ours.get_program()).args(arguments);
        command.env_clear().envs(ours.get_envs().filter_map(|(name, value)| Some((name, value?))));
        // Fix the thread count: by default there is one thread per core, and each stack counts against the limit.
        command.env("TOKIO_WORKER_THREADS", "2").current_dir(ours.get_current_dir().unwrap());
        finish(&mut command, input).ok()
    };
    // Standard input cannot be reread, so its data is buffered until it is acknowledged. This needs a higher limit.
    run(256, &["put", "-", "/file"], &vec![0; length]);
    run(64, &["get", "/file", "copy"], b"");
    assert_eq!(cluster.home().path("copy").metadata().unwrap().len(), length as u64);
    run(64, &["put", "copy", "/again"], b"");
    assert_eq!(run(64, &["cat", "/again"], b"").stdout.len(), length);
}

#[test]
fn parents_creates_a_target_that_must_be_a_directory() {
    let cluster = Cluster::with_datanodes(1);
    cluster.home().write("a", "one");
    cluster.home().write("b", "two");
    cluster.run(&["put", "-p", "a", "/new/slash/"]).ok();
    cluster.run(&["put", "-p", "a", "b", "/new/several"]).ok();
    assert_eq!(cluster.content("/new/slash/a"), b"one");
    assert_eq!(cluster.content("/new/several/b"), b"two");
}
