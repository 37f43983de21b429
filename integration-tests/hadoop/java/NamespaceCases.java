import java.util.Arrays;
import java.util.EnumSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.stream.IntStream;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Options.CreateOpts;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.hdfs.protocol.HdfsFileStatus;

/** Renames, deletes, directories, listings and globs, and every call on paths that do not resolve. */
final class NamespaceCases extends Cases {
    private interface Call {
        Object on(Case c, Path path) throws Exception;
    }

    static void register() {
        renames();
        deletes();
        directories();
        listings();
        unresolvedPaths();
        fileContext();
    }

    private static void renames() {
        for (String source : List.of("file", "dir", "missing")) {
            for (String target : List.of(
                    "new", "other", "empty", "full", "taken", "missing2/new", "other/new", source, source + "/new",
                            ".")) {
                rename(source, target);
            }
        }
        rename("dir", "dir/sub");
        rename("dir", "dir/sub/new");
        rename("dir/sub", "dir");
        rename("dir/x", "dir");
        rename("dir/x", ".");
        rename("dir/x", "full/x");
        rename("file/x", "new");
        rename("empty", "full");
        add("rename/open file", c -> {
            var out = c.writer("f", 100);
            boolean renamed = c.fs.rename(c.p("f"), c.p("g"));
            finish(out, 100, BLOCK);
            return all(renamed, c.file("g"));
        });
        add("rename/parent of an open file", c -> {
            var out = c.writer("d/f", 100);
            c.rename2("d", "e", Rename.NONE);
            c.write("d/f", 7);
            finish(out, 100, BLOCK);
            return all(c.file("e/f"), c.file("d/f"));
        });
        add("rename/over an open file", c -> {
            var out = c.write("f", 7).writer("g", 0);
            return all(c.change(() -> c.rename2("f", "g", Rename.OVERWRITE)), c.attempt(out::close), c.read("g"));
        });
    }

    private static void rename(String source, String target) {
        String[] tree = {"file", "other", "dir/x", "dir/sub/", "empty/", "full/y", "taken/file", "taken/dir/"};
        // Only the top-level entries that the call names are created.
        String[] used = Arrays.stream(tree)
                .filter(it -> top(it).equals(top(source)) || top(it).equals(top(target)))
                .toArray(String[]::new);
        String pair = source + " to " + target;
        add("rename/" + pair, c -> c.make(used).change(() -> c.fs.rename(c.p(source), c.p(target))));
        add("rename2/" + pair, c -> c.make(used).change(() -> c.rename2(source, target, Rename.NONE)));
        add("rename2/overwrite " + pair, c -> c.make(used).change(() -> c.rename2(source, target, Rename.OVERWRITE)));
    }

    private static String top(String path) {
        return path.split("/")[0];
    }

    private static void deletes() {
        for (String path : List.of("file", "empty", "dir", "missing", "missing/x")) {
            for (boolean recursive : List.of(false, true)) {
                add("delete/" + path + (recursive ? " recursively" : ""), c ->
                        c.make("file", "empty/", "dir/sub/x").change(() -> c.fs.delete(c.p(path), recursive)));
            }
        }
        add("delete/open file, then close", c -> {
            var out = c.writer("f", 0);
            return all(c.fs.delete(c.p("f"), false), c.attempt(out::close), c.fs.exists(c.p("f")));
        });
        add("delete/open file, then write", c -> {
            var out = c.writer("d/f", 0);
            return all(c.fs.delete(c.p("d"), true), c.attempt(() -> finish(out, 0, 10)), c.fs.exists(c.p("d")));
        });
        add("delete/open file, then create", c -> {
            c.writer("f", 0);
            c.fs.delete(c.p("f"), false);
            finish(c.client().fs.create(c.p("f"), false), 0, 10);
            return c.read("f");
        });
    }

    private static void directories() {
        for (String path : List.of("new", "a/b/c", "dir", "dir/sub", "file", "file/a/b")) {
            add("mkdirs/" + path, c -> c.make("file", "dir/").change(() -> c.fs.mkdirs(c.p(path))));
            add("mkdir/" + path, c -> c.make("file", "dir/").change(() -> c.dfs().mkdir(c.p(path), mode(0755))));
        }
        for (int bits : new int[] {0, 0444, 0700, 0777, 01777}) {
            add("mkdirs/mode " + Integer.toOctalString(bits), c ->
                    all(c.fs.mkdirs(c.p("a/b/c"), mode(bits)), c.owner("a"), c.owner("a/b"), c.owner("a/b/c")));
        }
        add("mkdirs/keeps the mode of an existing directory", c ->
                all(c.make("d/").fs.mkdirs(c.p("d"), mode(0700)), c.owner("d")));
        add("mkdirs/umask", c -> {
            c.client("fs.permissions.umask-mode=077").make("a/b/", "f");
            return all(c.owner("a"), c.owner("a/b"), c.owner("f"));
        });
        add("mkdirs/100 levels", c -> all(c.fs.mkdirs(c.p("d/".repeat(100))), c.fs.exists(c.p("d/".repeat(100)))));
        Map<String, String> names = new LinkedHashMap<>();
        names.put("punctuation", "a b+c%20d&e=f#g?h;i,j'k\"l");
        names.put("glob characters", "*[a]{b}\\c");
        names.put("non-ASCII", "\ub3cc\ub2f4 \u00e9 \ud83e\udea8");
        names.put("dots", "...");
        names.put("outer spaces", " a ");
        names.put("tab", "a\tb");
        names.put("255 bytes", "n".repeat(255));
        names.put("256 bytes", "n".repeat(256));
        names.put("snapshot", ".snapshot");
        names.forEach((kind, name) -> add("names/" + kind, c -> {
            c.make("d/").write("d/" + name, 5);
            String listed = c.fs.listStatus(c.p("d"))[0].getPath().getName();
            return all(listed.equals(name), c.read("d/" + name), c.fs.rename(c.p("d/" + name), c.p("e")));
        }));
    }

    private static void listings() {
        String[] tree = {"d/b", "d/a/x", "d/B", "d/a.txt", "d/_c/", "empty/"};
        for (String path : List.of("d", "d/b", "empty")) {
            add("list/" + path, c -> c.make(tree).fs.listStatus(c.p(path)));
            add("list/iterator " + path, c -> drain(c.make(tree).fs.listStatusIterator(c.p(path))));
            add("list/located " + path, c -> drain(c.make(tree).fs.listLocatedStatus(c.p(path))));
        }
        add("list/files recursively", c -> drain(c.make(tree).fs.listFiles(c.p("d"), true)));
        add("list/open file", c -> {
            c.writer("f", 0);
            return all(c.fs.listStatus(c.directory), drain(c.fs.listLocatedStatus(c.directory)));
        });
        add("list/locations", c -> drain(c.write("f", BLOCK + 5).write("g", 0).fs.listLocatedStatus(c.directory))
                .stream().map(it -> ReadCases.locations(it.getBlockLocations())).toList());
        add("list/2500 entries", c -> {
            List<String> names = IntStream.range(0, 2500).mapToObj(i -> String.format("%04d", i)).toList();
            // The entries next to the page boundaries are files.
            parallel(16, names.stream().<Callable<Case>>map(name -> () ->
                    name.endsWith("000") || name.endsWith("999") ? c.write(name, 10) : c.make(name + "/")).toList());
            List<LocatedFileStatus> located = drain(c.fs.listLocatedStatus(c.directory));
            return all(
                    namesOf(Arrays.asList(c.fs.listStatus(c.directory))).equals(names),
                    c.attempt(() -> namesOf(drain(c.fs.listStatusIterator(c.directory))).equals(names)),
                    namesOf(located).equals(names),
                    located.stream().filter(it -> it.isFile() && it.getBlockLocations().length == 1).toList(),
                    c.fs.getContentSummary(c.directory).getDirectoryCount());
        });
        for (String start : List.of("a", "aa", "z")) {
            add("list/page after " + start, c -> {
                var page = c.make("a/", "b/", "c/").dfs().getClient().listPaths(c.absolute("."), start.getBytes());
                return all(Arrays.stream(page.getPartialListing()).map(it -> it.getLocalName()).toList(),
                        page.hasMore());
            });
        }
        for (String glob : List.of("d/*", "*/a*", "d/{a,b}", "d/[A-Z]", "*/*/x", "d/?", "d/*.gz", "no/*", "no",
                "d/b/*")) {
            add("glob/" + glob, c -> c.make(tree).fs.globStatus(c.p(glob)));
        }
        for (String path : List.of("d", "d/f")) {
            add("status/" + path, c -> {
                FileStatus s = c.write("d/f", 10).make("d/e/").status(path);
                return all(s, s.getLen(), s.getReplication(), s.getBlockSize(), c.owner(path), s.isSymlink(),
                        s.hasAcl(),
                        s.isEncrypted(), s.isErasureCoded(), ((HdfsFileStatus) s).getChildrenNum(),
                        c.fs.getFileLinkStatus(c.p(path)), c.fs.resolvePath(c.p(path)));
            });
        }
        add("status/root", c -> c.fs.getFileStatus(new Path("/")));
        add("status/working directory", c -> {
            Case other = c.write("d/f", 3).client();
            other.fs.setWorkingDirectory(c.p("d"));
            return other.fs.getFileStatus(new Path("../d/./f"));
        });
    }

    private static List<String> namesOf(List<? extends FileStatus> entries) {
        return entries.stream().map(it -> it.getPath().getName()).toList();
    }

    private static void unresolvedPaths() {
        Map<String, Call> calls = new LinkedHashMap<>();
        calls.put("getFileStatus", (c, p) -> c.fs.getFileStatus(p));
        calls.put("exists", (c, p) -> c.fs.exists(p));
        calls.put("listStatus", (c, p) -> c.fs.listStatus(p));
        calls.put("listLocatedStatus", (c, p) -> drain(c.fs.listLocatedStatus(p)));
        calls.put("open", (c, p) -> c.keep(c.fs.open(p)).read());
        calls.put("create", (c, p) -> c.attempt(() -> c.fs.create(p).close()));
        calls.put("append", (c, p) -> c.attempt(() -> c.fs.append(p).close()));
        calls.put("mkdirs", (c, p) -> c.fs.mkdirs(p));
        calls.put("delete", (c, p) -> c.fs.delete(p, true));
        calls.put("getFileBlockLocations", (c, p) -> c.fs.getFileBlockLocations(p, 0, 1));
        calls.put("getContentSummary", (c, p) -> c.fs.getContentSummary(p));
        calls.put("getQuotaUsage", (c, p) -> c.dfs().getQuotaUsage(p));
        calls.put("getFileChecksum", (c, p) -> c.fs.getFileChecksum(p));
        calls.put("setReplication", (c, p) -> c.fs.setReplication(p, (short) 2));
        calls.put("setPermission", (c, p) -> c.attempt(() -> c.fs.setPermission(p, mode(0600))));
        calls.put("setOwner", (c, p) -> c.attempt(() -> c.fs.setOwner(p, "ann", null)));
        calls.put("setTimes", (c, p) -> c.attempt(() -> c.fs.setTimes(p, 1, 1)));
        calls.put("setQuota", (c, p) -> c.attempt(() -> c.dfs().setQuota(p, 5, 5)));
        calls.put("access", (c, p) -> c.attempt(() -> c.fs.access(p, FsAction.READ)));
        calls.put("truncate", (c, p) -> c.fs.truncate(p, 0));
        calls.put("setXAttr", (c, p) -> c.attempt(() -> c.fs.setXAttr(p, "user.a", new byte[1])));
        calls.put("getXAttrs", (c, p) -> c.fs.getXAttrs(p));
        calls.put("listXAttrs", (c, p) -> c.fs.listXAttrs(p));
        calls.put("removeXAttr", (c, p) -> c.attempt(() -> c.fs.removeXAttr(p, "user.a")));
        calls.put("allowSnapshot", (c, p) -> c.attempt(() -> c.dfs().allowSnapshot(p)));
        calls.put("createSnapshot", (c, p) -> c.fs.createSnapshot(p, "s"));
        calls.put("recoverLease", (c, p) -> c.dfs().recoverLease(p));
        calls.put("isFileClosed", (c, p) -> c.dfs().isFileClosed(p));
        calls.forEach((name, call) -> {
            add("missing/" + name, c -> call.on(c, c.p("missing")));
            add("below a file/" + name, c -> call.on(c.make("f"), c.p("f/x")));
        });
    }

    private static void fileContext() {
        var create = EnumSet.of(CreateFlag.CREATE);
        add("FileContext/create", c -> {
            finish(c.fc().create(c.p("d/f"), create, CreateOpts.createParent(), CreateOpts.blockSize(BLOCK),
                    CreateOpts.repFac((short) 2), CreateOpts.perms(mode(0640))), 0, BLOCK + 1);
            return all(c.file("d/f"), c.owner("d/f"), c.status("d/f").getReplication());
        });
        add("FileContext/create with the server's defaults", c -> {
            finish(c.fc().create(c.p("f"), create), 0, 1000);
            return all(c.read("f"), c.status("f").getBlockSize(), c.status("f").getReplication());
        });
        add("FileContext/create without a parent", c -> c.change(() -> c.fc().create(c.p("d/f"), create).close()));
        add("FileContext/create twice", c -> c.make("f").change(() -> c.fc().create(c.p("f"), create).close()));
        add("FileContext/mkdir", c -> all(
                c.change(() -> c.fc().mkdir(c.p("a/b"), mode(0755), false)),
                c.change(() -> c.fc().mkdir(c.p("a/b"), mode(0755), true))));
        add("FileContext/rename", c -> all(
                c.make("f", "g").change(() -> c.fc().rename(c.p("f"), c.p("g"))),
                c.change(() -> c.fc().rename(c.p("f"), c.p("g"), Rename.OVERWRITE))));
        add("FileContext/delete", c -> all(
                c.make("d/f").change(() -> c.fc().delete(c.p("d"), false)),
                        c.change(() -> c.fc().delete(c.p("d"), true))));
        add("FileContext/list", c -> all(
                drain(c.write("d/f", 5).make("d/e/").fc().listStatus(c.p("d"))),
                        drain(c.fc().listLocatedStatus(c.p("d"))),
                c.fc().util().globStatus(c.p("*/f")), c.attempt(() -> drain(c.fc().listStatus(c.p("missing"))))));
        add("FileContext/copy", c -> all(c.write("d/f", 70_000).fc().util().copy(c.p("d"), c.p("e")), c.read("e/f")));
    }
}
