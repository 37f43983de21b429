//! `dfs`: arguments, paths and output formats. The expected texts are those of Hadoop 3.3's shell.

use crate::support::{Cluster, Finished, Home, finish};

/// Runs `doldam dfs` with the space-separated `line`, as the user `ann` and nine hours ahead of UTC.
pub(crate) fn dfs(cluster: &Cluster, line: &str) -> Finished {
    dfs_with(cluster, line, "")
}

/// Like [`dfs`], but with `input` on standard input.
pub(crate) fn dfs_with(cluster: &Cluster, line: &str, input: &str) -> Finished {
    let mut command = cluster.command();
    command.env("HADOOP_USER_NAME", "ann").env("TZ", "KST-9");
    finish(command.arg("dfs").args(line.split(' ')), input.as_bytes())
}

/// Runs a `dfs` command that must succeed, and returns its standard output.
#[track_caller]
pub(crate) fn prints(cluster: &Cluster, line: &str) -> String {
    dfs(cluster, line).ok().text().to_owned()
}

/// Checks that a command exits with 1 and prints exactly `message` on standard error.
#[track_caller]
pub(crate) fn fails(cluster: &Cluster, line: &str, message: &str) {
    assert_eq!(dfs(cluster, line).expect(1).stderr.trim_end(), message);
}

/// Starts a cluster with `/d/a` (6 bytes), `/d/big` (3893 bytes) and `/d/sub/c` (empty), all owned by `ann:staff`.
pub(crate) fn sample() -> Cluster {
    let cluster = Cluster::with_datanodes(2);
    dfs(&cluster, "-mkdir -p /d/sub /user/ann").ok();
    let big: String = (1..=1000).map(|number| format!("{number}\n")).collect();
    for (path, content) in [("/d/a", "hello\n"), ("/d/big", big.as_str()), ("/d/sub/c", "")] {
        dfs_with(&cluster, &format!("-D dfs.replication=2 -put - {path}"), content).ok();
    }
    cluster.run(&["chown", "-R", "ann:staff", "/d"]).ok();
    cluster.run(&["touch", "-t", "2020-01-01 18:04:05", "/d/*", "/d/sub/c"]).ok();
    cluster
}

#[test]
fn invalid_arguments_exit_with_255_before_connecting() {
    let home = Home::new();
    let namenode = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let config = format!("[client]\nnamenodes = ['{}']", namenode.local_addr().unwrap());
    home.write(".config/doldam/config.toml", config);
    for (line, message) in [
        ("dfs", "No verb given"),
        ("dfs -nope", "-nope: Unknown command"),
        ("dfs ls", "did you mean -ls?"),
        ("dfs -ls -Rh /", "-ls: Illegal option -Rh"),
        ("dfs -mkdir", "-mkdir: Not enough arguments: expected 1 but got 0"),
        ("dfs -head /a /b", "-head: Too many arguments: expected 1 but got 2"),
        ("dfs -rm -r ", "A path cannot be empty"),
        ("dfs -test /a", "-test: No test flag given"),
        ("dfs -test -e -d /a", "-test: Only one test flag is allowed"),
        ("dfs -put -t x a /a", "Invalid -t"),
        ("dfs -cp -pz /a /b", "Illegal option -pz"),
        ("dfs -setrep 0 /a", "Invalid replication"),
        ("dfs -touch -t noon /a", "Invalid timestamp"),
        ("dfs -get -crc /a", "Option -crc is not supported"),
        ("dfs -count -s /a", "Option -s is not supported"),
        ("dfs -D fs.trash.interval=0 -rm /a", "fs.trash.interval: this property is not supported"),
        ("dfs -Ddfs.blocksize=3m -ls", "invalid dfs.blocksize"),
        ("dfs -fs file:/// -ls", "Local paths are not supported"),
        ("dfs -libjars a.jar -ls", "Option -libjars is not supported"),
        ("--json dfs -ls", "cannot print JSON"),
    ] {
        home.run(&line.split(' ').collect::<Vec<_>>()).expect(255).says(&[message]);
    }
    home.run(&["dfs", "-moveToLocal", "-b", "/a"]).expect(1).says(&["Not supported"]);
    let usage = home.run(&["dfs", "-usage", "mkdir"]).ok();
    assert_eq!(usage.text(), "Usage: doldam dfs [generic options] -mkdir [-p] PATH...\n");
    let help = home.run(&["dfs", "-help"]).ok();
    assert_eq!(help.text().matches("\n  -").count(), 46);
    namenode.set_nonblocking(true).unwrap();
    assert!(namenode.accept().is_err(), "a command connected");
}

#[test]
fn ls_prints_hadoops_columns_in_local_time() {
    let cluster = sample();
    let a = "-rw-r--r--   2 ann staff          6 2020-01-02 03:04 /d/a\n";
    let big = "-rw-r--r--   2 ann staff       3893 2020-01-02 03:04 /d/big\n";
    let sub = "drwxr-xr-x   - ann staff          0 2020-01-02 03:04 /d/sub\n";
    let c = "-rw-r--r--   2 ann staff          0 2020-01-02 03:04 /d/sub/c\n";
    assert_eq!(prints(&cluster, "-ls /d"), format!("Found 3 items\n{a}{big}{sub}"));
    assert_eq!(prints(&cluster, "-ls -S /d"), format!("Found 3 items\n{big}{a}{sub}"));
    assert_eq!(prints(&cluster, "-ls -R /d"), format!("{a}{big}{sub}{c}"));
    assert_eq!(prints(&cluster, "-lsr /d"), format!("{a}{big}{sub}{c}"));
    assert_eq!(prints(&cluster, "-ls -d /d/sub"), sub);
    assert_eq!(prints(&cluster, "-ls -h /d/big"), big.replace(" 3893", "3.8 K"));
    assert_eq!(prints(&cluster, "-ls -C -r /d"), "/d/sub\n/d/big\n/d/a\n");
    assert_eq!(prints(&cluster, "-ls /user/ann"), "");
    let partly = dfs(&cluster, "-ls /x /d/a").expect(1);
    assert_eq!((partly.text(), &*partly.stderr), (a, "ls: `/x': No such file or directory\n"));
}

#[test]
fn ls_counts_a_directory_that_is_larger_than_its_buffer() {
    let cluster = Cluster::with_datanodes(1);
    (0..1005).for_each(|number| drop(cluster.home().write(&format!("many/{number:04}"), "")));
    dfs(&cluster, "-put -t 32 many/* /").ok();
    let listing = prints(&cluster, "-ls /");
    assert!(listing.starts_with("Found 1005 items\n") && listing.ends_with(" /1004\n"));
    assert_eq!(listing.lines().count(), 1006);
    dfs(&cluster, "-chmod 600 /*").ok();
    assert_eq!(prints(&cluster, "-stat %a /*"), "600\n".repeat(1005));
}

#[test]
fn paths_are_resolved_and_printed_as_hadoop_does() {
    let cluster = sample();
    let uri = format!("hdfs://{}", cluster.address);
    dfs(&cluster, r"-touchz rel x\[1\]").ok();
    assert_eq!(prints(&cluster, "-ls -C"), "rel\nx[1]\n");
    assert_eq!(prints(&cluster, r"-ls -C ../ann/./r* x\[1\]"), "rel\nx[1]\n");
    assert_eq!(prints(&cluster, "-ls -C ../../d/sub"), "../../d/sub/c\n");
    assert_eq!(prints(&cluster, "-ls -C hdfs:///d//sub/"), "hdfs:///d/sub/c\n");
    assert_eq!(prints(&cluster, "-ls -C /d/{big,sub/c,none/x}"), "/d/big\n/d/sub/c\n");
    assert_eq!(prints(&cluster, "-ls -C -d /d/**"), "/d/a\n/d/big\n/d/sub\n");
    fails(&cluster, "-ls /d/z*", "ls: `/d/z*': No such file or directory");
    fails(&cluster, "-ls /../d", "ls: `/../d': Path is above the root");
    fails(&cluster, "-ls s3a://b/d", "ls: `s3a://b/d': No FileSystem for scheme \"s3a\"");

    // A URI overrides the configured cluster, but one command cannot use paths of both clusters.
    let other = Cluster::with_datanodes(1);
    assert_eq!(prints(&other, &format!("-ls -C {uri}/d/sub")), format!("{uri}/d/sub/c\n"));
    assert_eq!(prints(&other, &format!("-cat {uri}/d/a")), "hello\n");
    assert_eq!(prints(&other, &format!("-fs {uri} -cat /d/a")), "hello\n");
    dfs(&other, &format!("-cp {uri}/d/a /copy")).expect(1).says(&["Is in another cluster"]);
    let alias = uri.replace("127.0.0.1", "localhost");
    dfs(&cluster, &format!("-cp {alias}/d/a /copy")).ok();
}

#[test]
fn generic_options_and_the_user_name_are_honoured() {
    let cluster = sample();
    let property = |name: &str, value: &str| {
        format!("<property><name>{name}</name><value>{value}</value></property>")
    };
    let properties = property("dfs.blocksize", "2m") + &property("dfs.replication", "2");
    cluster.home().write("site.xml", format!("<configuration>{properties}</configuration>"));
    let options = "-Ddfs.replication=1 -conf site.xml -D fs.permissions.umask-mode=077";
    dfs(&cluster, &format!("{options} -put site.xml /x")).ok();
    dfs(&cluster, &format!("{options} -touchz /y")).ok();
    assert_eq!(prints(&cluster, "-stat %r,%o,%a,%u /x /y"), "1,2097152,600,ann\n".repeat(2));
    dfs(&cluster, "--user bob -cat /x").expect(1).says(&["cat: Permission denied"]);
    dfs(&cluster, "--user bob -mkdir /d/x").expect(1).says(&["mkdir: Permission denied"]);
}

#[test]
fn sizes_have_hadoops_columns() {
    let cluster = sample();
    let du = "6     12    /d/a\n3893  7786  /d/big\n0     0     /d/sub\n";
    assert_eq!(prints(&cluster, "-du /d"), du);
    assert_eq!(prints(&cluster, "-du -s -h /d"), "3.8 K  7.6 K  /d\n");
    let counts = "           2            3               3899 /d\n";
    let titles = "   DIR_COUNT   FILE_COUNT       CONTENT_SIZE PATHNAME\n";
    assert_eq!(prints(&cluster, "-count -v /d"), format!("{titles}{counts}"));
    let none = "        none             inf            none             inf ";
    assert_eq!(prints(&cluster, "-count -q /d"), format!("{none}{counts}"));
    cluster.run(&["quota", "set", "/d", "--names", "10", "--space", "1GiB"]).ok();
    let quotas = "          10               6             1 G           1.0 G /d\n";
    assert_eq!(prints(&cluster, "-count -u -h /d"), quotas);
    let df = prints(&cluster, "-df");
    let words: Vec<&str> = df.split_whitespace().collect();
    assert_eq!(words[..5], ["Filesystem", "Size", "Used", "Available", "Use%"]);
    assert_eq!((words[5], words.len()), (&*format!("hdfs://{}", cluster.address), 10));
}

#[test]
fn files_are_inspected_and_read() {
    let cluster = sample();
    assert_eq!(prints(&cluster, "-stat /d/a"), "2020-01-01 18:04:05\n");
    let fields = "6,a,staff,regular file,rw-r--r--,1577901845000,z,%\n";
    assert_eq!(prints(&cluster, "-stat %b,%n,%g,%F,%A,%Y,%z,%% /d/a"), fields);
    for line in ["-e /d", "-d /d", "-f /d/a", "-s /d/a", "-z /d/sub/c", "-z /d", "-w /d/a"] {
        dfs(&cluster, &format!("-test {line}")).ok();
    }
    for line in ["-e /x", "-d /d/a", "-f /d", "-s /d", "-z /d/a", "-z /x", "-d /d/*"] {
        fails(&cluster, &format!("-test {line}"), "");
    }
    assert_eq!(prints(&cluster, "-find /d -iname A -a -print0"), "/d/a\0");
    assert_eq!(prints(&cluster, "-find /d -name {big,c}"), "/d/big\n/d/sub/c\n");
    fails(&cluster, "-find /d -type f", "find: Unexpected argument: -type");
    let digest = blake3::hash(b"hello\n");
    assert_eq!(prints(&cluster, "-checksum /d/a"), format!("/d/a\tBLAKE3\t{digest}\n"));

    let big = cluster.content("/d/big");
    assert_eq!(dfs(&cluster, "-head /d/big").ok().stdout, big[..1024]);
    assert_eq!(dfs(&cluster, "-tail /d/big").ok().stdout, big[big.len() - 1024..]);
    assert_eq!(prints(&cluster, "-text /d/a"), "hello\n");
    let partly = dfs(&cluster, "-cat /d/a /d /d/a").expect(1);
    assert_eq!((partly.text(), &*partly.stderr), ("hello\nhello\n", "cat: `/d': Is a directory\n"));
    cluster.run_unread(&["dfs", "-cat", "/d/big"]).ok();
}

#[test]
fn attributes_are_changed_and_printed() {
    let cluster = sample();
    dfs(&cluster, "-chmod -R g+w,o-r /d").ok();
    dfs(&cluster, "-chmod -w /d/big").ok();
    dfs(&cluster, "-chmod +t /d").ok();
    dfs(&cluster, "-chmod 999 /d").expect(255);
    cluster.run(&["dfs", "-chown", "bob:ops", "/d/sub/c"]).ok();
    assert_eq!(prints(&cluster, "-stat %a,%u,%g /d/big /d/sub/c"), "440,ann,staff\n660,bob,ops\n");
    let acl = "# file: /d\n# owner: ann\n# group: staff\n# flags: --t\nuser::rwx\ngroup::rwx\nother::--x\n\n";
    assert_eq!(prints(&cluster, "-getfacl /d"), acl);

    for (name, value) in [("a", "\"hi\""), ("b", "0x6869"), ("c", "0saGk=")] {
        dfs(&cluster, &format!("-setfattr -n user.{name} -v {value} /d/a")).ok();
    }
    let all = "# file: /d/a\nuser.a=\"hi\"\nuser.b=\"hi\"\nuser.c=\"hi\"\n";
    assert_eq!(prints(&cluster, "-getfattr -d /d/a"), all);
    assert_eq!(
        prints(&cluster, "-getfattr -n user.a -e hex /d/a"),
        "# file: /d/a\nuser.a=0x6869\n"
    );
    dfs(&cluster, "-setfattr -x user.a /d/a").ok();
    dfs(&cluster, "-getfattr -n user.a /d/a").expect(1).says(&["No such attribute"]);

    let set = "Replication 1 set: /d/a\nWaiting for /d/a ... done\n";
    assert_eq!(prints(&cluster, "-setrep -w 1 /d/a"), set);
    assert_eq!(prints(&cluster, "-stat %r /d/a"), "1\n");
}
