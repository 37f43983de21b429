import java.io.IOException;
import java.util.EnumSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.fs.ContentSummary;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.QuotaUsage;
import org.apache.hadoop.fs.XAttrSetFlag;
import org.apache.hadoop.hdfs.protocol.HdfsConstants;

/** Modes, owners, times, replication, extended attributes, content summaries and quotas. */
final class AttributeCases extends Cases {
    private static final long KEEP = HdfsConstants.QUOTA_DONT_SET;
    private static final byte[] VALUE = {1, 2};

    static void register() {
        modesAndOwners();
        times();
        extendedAttributes();
        summaries();
        quotas();
    }

    private static void modesAndOwners() {
        for (int bits : new int[] {0, 0640, 0777, 01777}) {
            add("setPermission/" + Integer.toOctalString(bits), c -> {
                c.make("f", "d/").fs.setPermission(c.p("f"), mode(bits));
                c.fs.setPermission(c.p("d"), mode(bits));
                return all(c.owner("f"), c.owner("d"));
            });
        }
        for (String[] to : new String[][] {{"ann", "staff"}, {"ann", null}, {null, "staff"},
                {"a.b-c@EXAMPLE.COM", null}, {null, "domain users"}}) {
            add("setOwner/" + to[0] + ":" + to[1], c -> {
                c.make("f").fs.setOwner(c.p("f"), to[0], to[1]);
                return c.owner("f");
            });
        }
        add("setOwner/new entries inherit the group", c -> {
            c.own(".", "bob", "staff", 0777).as("ann").make("d/f");
            return all(c.owner("d"), c.owner("d/f"));
        });
        for (int replication : new int[] {0, 1, 3, 5, 513}) {
            add("setReplication/" + replication, c -> all(
                    c.write("f", 10).fs.setReplication(c.p("f"), (short) replication), c.status("f").getReplication()));
        }
        add("setReplication/directory", c ->
                all(c.make("d/f").fs.setReplication(c.p("d"), (short) 1), c.status("d/f").getReplication()));
        add("attributes/of an open file survive its close", c -> {
            var out = c.writer("f", 10);
            c.own("f", "ann", "staff", 0600).fs.setReplication(c.p("f"), (short) 2);
            c.fs.setXAttr(c.p("f"), "user.a", VALUE);
            finish(out, 10, BLOCK);
            return all(c.owner("f"), c.status("f").getReplication(), c.fs.getXAttrs(c.p("f")), c.read("f"));
        });
    }

    private static void times() {
        for (String path : List.of("f", "d")) {
            for (long[] to : new long[][] {{3001, 4001}, {-1, 4001}, {3001, -1}, {-1, -1}, {0, 0}}) {
                add("setTimes/" + path + " " + to[0] + " " + to[1], c -> {
                    c.make("f", "d/").fs.setTimes(c.p(path), 1001, 2001);
                    c.fs.setTimes(c.p(path), to[0], to[1]);
                    long accessed = c.status(path).getAccessTime();
                    return all(c.status(path).getModificationTime(), recent(accessed) ? "recent" : accessed);
                });
            }
        }
        add("times/of new entries", c -> {
            c.make("f", "d/");
            return all(recent(c.status("f").getModificationTime()), recent(c.status("f").getAccessTime()),
                    recent(c.status("d").getModificationTime()), recent(c.status("d").getAccessTime()));
        });
        Map<String, Conformance.Body> changes = new LinkedHashMap<>();
        changes.put("create", c -> c.make("d/new"));
        changes.put("mkdirs", c -> c.make("d/new/"));
        changes.put("overwrite", c -> c.make("d/f"));
        changes.put("append", c -> c.append("d/f", 1));
        changes.put("truncate", c -> c.fs.truncate(c.p("d/f"), 0));
        changes.put("delete", c -> c.fs.delete(c.p("d/g"), false));
        changes.put("rename", c -> c.fs.rename(c.p("d/g"), c.p("e/g")));
        changes.put("rename and back", c -> c.fs.rename(c.p("d/f"), c.p("f")) && c.fs.rename(c.p("f"), c.p("d/f")));
        changes.put("setOwner and setPermission", c -> c.own("d/f", "ann", null, 0600));
        changes.put("setReplication", c -> c.fs.setReplication(c.p("d/f"), (short) 2));
        changes.put("setXAttr", c -> c.attempt(() -> c.fs.setXAttr(c.p("d/f"), "user.a", VALUE)));
        changes.forEach((name, change) -> add("times/modified by " + name, c -> {
            List<String> paths = List.of("d", "d/f", "e");
            c.write("d/f", 10).make("d/g", "e/");
            for (String path : paths) {
                c.fs.setTimes(c.p(path), 1000, -1);
            }
            change.run(c);
            return paths.stream().filter(it ->
                    c.attempt(() -> recent(c.status(it).getModificationTime())).equals("true"))
                    .toList();
        }));
    }

    private static boolean recent(long millis) {
        return Math.abs(System.currentTimeMillis() - millis) < 3_600_000;
    }

    private static void extendedAttributes() {
        for (String path : List.of("f", "d")) {
            add("xattr/round trip on " + path, c -> {
                var p = c.make("f", "d/").p(path);
                String none = c.show(all(c.fs.getXAttrs(p), c.fs.listXAttrs(p)));
                c.fs.setXAttr(p, "user.b", VALUE);
                c.fs.setXAttr(p, "user.a", new byte[] {0, -1});
                c.fs.setXAttr(p, "user.c", VALUE);
                c.fs.removeXAttr(p, "user.c");
                return all(none, c.fs.getXAttrs(p), c.fs.listXAttrs(p).stream().sorted().toList(),
                        c.fs.getXAttr(p, "user.a"), c.fs.getXAttrs(p, List.of("user.b")));
            });
        }
        for (var flags : List.of(
                EnumSet.of(XAttrSetFlag.CREATE), EnumSet.of(XAttrSetFlag.REPLACE), EnumSet.allOf(XAttrSetFlag.class))) {
            for (String name : List.of("user.old", "user.new")) {
                add("xattr/" + flags + " " + name, c -> {
                    c.fs.setXAttr(c.directory, "user.old", new byte[1]);
                    return all(c.attempt(() -> c.fs.setXAttr(c.directory, name, VALUE, flags)),
                            c.fs.getXAttrs(c.directory));
                });
            }
        }
        for (String name : List.of("USER.Ab", "user.a.b c", "trusted.a", "system.a", "security.a", "raw.a",
                "other.a")) {
            add("xattr/name " + name, c ->
                    all(c.attempt(() -> c.fs.setXAttr(c.directory, name, VALUE)), c.fs.listXAttrs(c.directory)));
        }
        for (int length : new int[] {-1, 0, 1000, 16_000, 17_000}) {
            add("xattr/value of " + (length < 0 ? "null" : length + " bytes"), c -> {
                c.dfs().setXAttr(c.directory, "user.a", length < 0 ? null : bytes(0, length));
                return compare(0, c.fs.getXAttr(c.directory, "user.a"));
            });
        }
        add("xattr/33 attributes", c -> {
            for (int i = 0; i < 32; i++) {
                c.fs.setXAttr(c.directory, "user.a" + i, VALUE);
            }
            return c.attempt(() -> c.fs.setXAttr(c.directory, "user.last", VALUE));
        });
        add("xattr/get a missing one", c -> c.fs.getXAttr(c.directory, "user.a"));
        add("xattr/get several with a missing one", c -> {
            c.fs.setXAttr(c.directory, "user.a", VALUE);
            return c.fs.getXAttrs(c.directory, List.of("user.a", "user.b"));
        });
        add("xattr/remove a missing one", c -> c.attempt(() -> c.fs.removeXAttr(c.directory, "user.a")));
        add("xattr/follows a rename", c -> {
            c.make("f").fs.setXAttr(c.p("f"), "user.a", VALUE);
            c.fs.rename(c.p("f"), c.p("g"));
            return c.fs.getXAttrs(c.p("g"));
        });
    }

    static String summary(Case c, String path) throws IOException {
        ContentSummary s = c.fs.getContentSummary(c.p(path));
        return String.format("%d directories, %d files, %d bytes, %d consumed, quotas %d %d", s.getDirectoryCount(),
                s.getFileCount(), s.getLength(), s.getSpaceConsumed(), s.getQuota(), s.getSpaceQuota());
    }

    private static void summaries() {
        for (String path : List.of("d", "d/f", "d/empty")) {
            add("summary/" + path, c -> {
                finish(c.fs.create(c.p("d/sub/g"), (short) 1), 0, 7);
                return summary(c.write("d/f", 100).make("d/empty/", "d/zero"), path);
            });
            add("quota/usage of " + path, c -> {
                c.write("d/f", 100).make("d/empty/").dfs().setQuota(c.p("d"), 10, 9 * BLOCK);
                QuotaUsage u = c.fs.getQuotaUsage(c.p(path));
                return all(u.getFileAndDirectoryCount(), u.getSpaceConsumed(), u.getQuota(), u.getSpaceQuota());
            });
        }
    }

    private static Case limit(Case c, long names, long space) throws IOException {
        c.make("q/").dfs().setQuota(c.p("q"), names, space);
        return c;
    }

    private static void quotas() {
        for (long[] to : new long[][] {{7, 8}, {KEEP, 8}, {7, KEEP}, {-1, KEEP}, {KEEP, -1}, {1, KEEP}, {KEEP, 0},
                {0, KEEP}, {-2, KEEP}}) {
            add(("quota/set " + to[0] + " " + to[1]).replace("" + KEEP, "keep"), c ->
                    summary(limit(limit(c, 5, 6), to[0], to[1]), "q"));
        }
        add("quota/on a file", c -> c.make("f").attempt(() -> c.dfs().setQuota(c.p("f"), 5, KEEP)));
        add("quota/below the usage", c -> all(
                summary(limit(c.write("q/f", 10).make("q/g"), 2, 1), "q"),
                        c.change(() -> c.fs.delete(c.p("q/f"), false))));
        add("quota/names count the directory", c ->
                limit(c, 2, KEEP).make("q/a/").change(() -> c.fs.mkdirs(c.p("q/b"))));
        add("quota/names in create", c ->
                limit(c, 3, KEEP).make("q/a/b").change(() -> c.fs.create(c.p("q/a/c")).close()));
        add("quota/names in mkdirs", c -> limit(c, 3, KEEP).attempt(() -> c.fs.mkdirs(c.p("q/a/b/c"))));
        add("quota/names in overwrite", c ->
                limit(c, 2, KEEP).make("q/f").change(() -> c.fs.create(c.p("q/f")).close()));
        add("quota/names in rename", c -> all(
                limit(c, 2, KEEP).make("d/f").change(() -> c.fs.rename(c.p("d"), c.p("q/d"))),
                c.change(() -> c.rename2("d", "q/d", Rename.NONE))));
        add("quota/rename within a full directory", c ->
                limit(c, 2, KEEP).make("q/f").change(() -> c.fs.rename(c.p("q/f"), c.p("q/g"))));
        add("quota/space for the first block", c ->
                all(limit(c, KEEP, 1000).attempt(() -> c.write("q/f", 2000).read("q/f")), c.status("q/f")));
        add("quota/space for the second block", c ->
                all(limit(c, KEEP, 4 * BLOCK).attempt(() -> c.write("q/f", 2 * BLOCK).read("q/f")), c.read("q/f")));
        add("quota/space for the data but not for a block", c -> limit(c, KEEP, 1000).write("q/f", 10).read("q/f"));
        add("quota/space that is exactly enough", c -> summary(limit(c, KEEP, 3 * BLOCK).write("q/f", BLOCK), "q"));
        add("quota/space in append", c ->
                all(limit(c.write("q/f", 100), KEEP, 400).attempt(() -> c.append("q/f", 1000).read("q/f")),
                        c.read("q/f")));
        add("quota/space in setReplication", c ->
                limit(c.write("q/f", 100), KEEP, 350).fs.setReplication(c.p("q/f"), (short) 4));
        add("quota/space in rename", c ->
                limit(c, KEEP, 299).write("f", 100).change(() -> c.fs.rename(c.p("f"), c.p("q"))));
    }
}
