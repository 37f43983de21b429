import java.io.IOException;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.protocol.SnapshotDiffReport;
import org.apache.hadoop.hdfs.web.WebHdfsFileSystem;

/** Snapshots of the directory d: their life cycle, their content and their diffs. */
final class SnapshotCases extends Cases {
    static void register() {
        lifeCycle();
        changes();
        readOnly();
    }

    static Case snapshot(Case c, String name) throws IOException {
        allow(c, c.p("d"));
        c.fs.createSnapshot(c.p("d"), name);
        return c;
    }

    private static void allow(Case c, Path path) throws IOException {
        if (c.fs instanceof WebHdfsFileSystem web) {
            web.allowSnapshot(path);
        } else {
            c.dfs().allowSnapshot(path);
        }
    }

    private static List<String> diff(Case c, String from, String to) throws IOException {
        SnapshotDiffReport report = c.fs instanceof DistributedFileSystem dfs
                ? dfs.getSnapshotDiffReport(c.p("d"), from, to)
                : ((WebHdfsFileSystem) c.fs).getSnapshotDiffReport(c.p("d"), from, to);
        return report.getDiffList().stream().map(it -> it.toString().replace('\t', ' ')).sorted().toList();
    }

    private static Object names(Case c) throws IOException {
        return c.fs.listStatus(c.p("d/.snapshot"));
    }

    private static void lifeCycle() {
        add("snapshot/create", c -> all(snapshot(c.make("d/f"), "b").fs.createSnapshot(c.p("d"), "a"), names(c),
                c.status("d/.snapshot").isDirectory(), c.status("d/.snapshot/a"), c.fs.listStatus(c.p("d"))));
        add("snapshot/default name", c ->
                snapshot(c.make("d/"), "a").fs.createSnapshot(c.p("d")).getName().matches("s\\d{8}-\\d{6}\\.\\d{3}"));
        for (String name : List.of("a", "x/y", ".snapshot", "with space")) {
            add("snapshot/second one named " + name, c ->
                    snapshot(c.make("d/"), "a").fs.createSnapshot(c.p("d"), name));
        }
        add("snapshot/without allowSnapshot", c -> c.make("d/").fs.createSnapshot(c.p("d"), "a"));
        add("snapshot/of a file", c -> all(
                c.make("d").attempt(() -> allow(c, c.p("d"))), c.attempt(() -> c.fs.createSnapshot(c.p("d"), "a"))));
        add("snapshot/nested", c -> snapshot(c.make("d/e/"), "a").attempt(() -> allow(c, c.p("d/e"))));
        add("snapshot/disallow with a snapshot", c ->
                snapshot(c.make("d/"), "a").attempt(() -> c.dfs().disallowSnapshot(c.p("d"))));
        add("snapshot/delete", c -> {
            snapshot(c.make("d/f"), "a").fs.deleteSnapshot(c.p("d"), "a");
            return all(names(c), c.fs.exists(c.p("d/.snapshot/a/f")), c.change(() -> c.fs.delete(c.p("d"), true)));
        });
        add("snapshot/delete a missing one", c ->
                snapshot(c.make("d/"), "a").attempt(() -> c.fs.deleteSnapshot(c.p("d"), "b")));
        for (String pair : List.of("a c", "a a", "a b", "missing c")) {
            add("snapshot/rename " + pair, c -> {
                snapshot(snapshot(c.write("d/f", 5), "a").append("d/f", 5), "b");
                String result = c.attempt(() -> c.fs.renameSnapshot(c.p("d"), pair.split(" ")[0], pair.split(" ")[1]));
                return all(result, c.fs.globStatus(c.p("d/.snapshot/*/f")));
            });
        }
        add("snapshot/delete its directory", c ->
                snapshot(c.make("d/f"), "a").change(() -> c.fs.delete(c.p("d"), true)));
        add("snapshot/rename its directory", c -> all(
                snapshot(c.write("d/f", 5), "a").change(() -> c.fs.rename(c.p("d"), c.p("e"))),
                c.fs.globStatus(c.p("*/.snapshot/a/f"))));
        for (String user : List.of("ann", "bob")) {
            add("snapshot/of ann's directory by " + user, c -> {
                Case other = snapshot(c.make("d/").own("d", "ann", null, 0777), "a").as(user);
                return all(c.attempt(() -> other.fs.createSnapshot(c.p("d"), "b")),
                        c.attempt(() -> diff(other, "a", "")),
                        c.attempt(() -> other.fs.renameSnapshot(c.p("d"), "a", "c")),
                        c.attempt(() -> other.fs.deleteSnapshot(c.p("d"), "b")));
            });
        }
        add("snapshot/reads", c -> {
            snapshot(c.write("d/f", BLOCK + 700), "a");
            var checksum = c.fs.getFileChecksum(c.p("d/f"));
            c.append("d/f", 100).fs.delete(c.p("d/f"), false);
            return all(c.status("d/.snapshot/a/f"), c.read("d/.snapshot/a/f"),
                    c.fs.getFileChecksum(c.p("d/.snapshot/a/f")).equals(checksum),
                    drain(c.fs.listFiles(c.p("d/.snapshot/a"), true)), c.fs.exists(c.p("d/.snapshot/b")));
        });
        add("snapshot/summary", c ->
                AttributeCases.summary(snapshot(c.write("d/f", 10), "a").make("d/g"), "d/.snapshot/a"));
        add("snapshot/of an open file", c -> {
            var out = c.writer("d/f", 100);
            snapshot(c, "a");
            finish(out, 100, 100);
            return all(c.read("d/.snapshot/a/f"), c.read("d/f"));
        });
        add("snapshot/snapshottable directories", c -> Arrays.stream(
                snapshot(c.make("d/"), "a").dfs().getSnapshottableDirListing())
                .anyMatch(it -> c.show(it.getFullPath()).equals("d")));
    }

    /** Each change is reported in the diffs and leaves the earlier snapshot as it was. */
    private static void changes() {
        Map<String, Conformance.Body> changes = new LinkedHashMap<>();
        changes.put("nothing", c -> c);
        changes.put("create", c -> c.make("d/new"));
        changes.put("create in a subdirectory", c -> c.make("d/sub/new"));
        changes.put("create a tree", c -> c.make("d/new/a/b"));
        changes.put("create and delete", c -> c.make("d/new").fs.delete(c.p("d/new"), false));
        changes.put("delete", c -> c.fs.delete(c.p("d/f"), false));
        changes.put("delete a tree", c -> c.fs.delete(c.p("d/sub"), true));
        changes.put("overwrite", c -> c.write("d/f", 3));
        changes.put("append", c -> c.append("d/f", 3));
        changes.put("truncate", c -> c.attempt(() -> WriteCases.truncate(c, "d/f", 3)));
        changes.put("setPermission", c -> c.own("d/f", "ann", null, 0600));
        changes.put("setPermission of a directory", c -> c.own("d/sub", "ann", null, 0700));
        changes.put("setReplication", c -> c.fs.setReplication(c.p("d/f"), (short) 2));
        changes.put("setXAttr", c -> c.attempt(() -> c.fs.setXAttr(c.p("d/f"), "user.a", new byte[1])));
        changes.put("rename", c -> c.fs.rename(c.p("d/f"), c.p("d/g")));
        changes.put("rename into a subdirectory", c -> c.fs.rename(c.p("d/f"), c.p("d/sub/g")));
        changes.put("rename a directory", c -> c.fs.rename(c.p("d/sub"), c.p("d/moved")));
        changes.put("rename and append", c -> all(c.fs.rename(c.p("d/f"), c.p("d/g")), c.append("d/g", 1)));
        changes.put("rename a directory and create in it", c ->
                all(c.fs.rename(c.p("d/sub"), c.p("d/m")), c.make("d/m/y")));
        changes.put("rename over a file", c -> c.attempt(() -> c.rename2("d/f", "d/sub/x", Rename.OVERWRITE)));
        changes.put("rename out", c -> c.fs.rename(c.p("d/f"), c.p("out")));
        changes.put("rename in", c -> c.make("in").fs.rename(c.p("in"), c.p("d/in")));
        changes.forEach((name, change) -> {
            add("diff/" + name, c -> {
                change.run(snapshot(c.write("d/f", 10).make("d/sub/x"), "a"));
                List<String> toCurrent = diff(c, "a", "");
                return all(toCurrent, diff(snapshot(c, "b"), "a", "b").equals(toCurrent));
            });
            add("snapshot/unchanged by " + name, c -> {
                snapshot(c.write("d/f", 10).make("d/sub/x"), "a");
                String before = frozen(c);
                change.run(c);
                return before.equals(frozen(c)) ? "unchanged" : frozen(c);
            });
        });
        add("diff/backwards", c -> {
            snapshot(c.make("d/f", "d/g"), "a").make("d/new").fs.delete(c.p("d/f"), false);
            c.fs.rename(c.p("d/g"), c.p("d/h"));
            return diff(snapshot(c, "b"), "b", "a");
        });
        add("diff/with itself", c -> diff(snapshot(c.make("d/f"), "a").make("d/g"), "a", "a"));
        add("diff/missing snapshot", c -> diff(snapshot(c.make("d/f"), "a"), "a", "b"));
    }

    private static String frozen(Case c) throws IOException {
        String f = "d/.snapshot/a/f";
        return c.show(all(drain(c.fs.listFiles(c.p("d/.snapshot/a"), true)), c.read(f), c.owner(f),
                c.status(f).getReplication(), c.fs.getXAttrs(c.p(f)), c.owner("d/.snapshot/a/sub")));
    }

    private static void readOnly() {
        String f = "d/.snapshot/a/f";
        Map<String, Conformance.Body> changes = new LinkedHashMap<>();
        changes.put("create", c -> c.make(f + "2"));
        changes.put("overwrite", c -> c.make(f));
        changes.put("append", c -> c.append(f, 1));
        changes.put("truncate", c -> c.fs.truncate(c.p(f), 0));
        changes.put("mkdirs", c -> c.make(f + "2/"));
        changes.put("delete", c -> c.fs.delete(c.p(f), false));
        changes.put("delete the snapshot's root", c -> c.fs.delete(c.p("d/.snapshot/a"), true));
        changes.put("rename out", c -> c.fs.rename(c.p(f), c.p("g")));
        changes.put("rename in", c -> c.fs.rename(c.p("d/f"), c.p(f + "2")));
        changes.put("rename2 out", c -> c.attempt(() -> c.rename2(f, "g", Rename.NONE)));
        changes.put("setPermission", c -> c.attempt(() -> c.fs.setPermission(c.p(f), mode(0))));
        changes.put("setOwner", c -> c.attempt(() -> c.fs.setOwner(c.p(f), "ann", null)));
        changes.put("setTimes", c -> c.attempt(() -> c.fs.setTimes(c.p(f), 1, 1)));
        changes.put("setReplication", c -> c.fs.setReplication(c.p(f), (short) 1));
        changes.put("setXAttr", c -> c.attempt(() -> c.fs.setXAttr(c.p(f), "user.a", new byte[1])));
        changes.forEach((name, change) -> add("inside a snapshot/" + name, c ->
                all(snapshot(c.write("d/f", 10), "a").change(() -> change.run(c)), c.read(f))));
    }
}
