import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.token.Token;

/** What each user may do, and how clients identify themselves. */
final class PermissionCases extends Cases {
    static void register() {
        calls();
        classes();
        stickyBit();
        identities();
    }

    /** "yes", "denied" or the class of another exception. */
    private static String allowed(Case c, Conformance.Body call) {
        String result = c.attempt(() -> call.run(c));
        return result.equals("!security.AccessControlException") ? "denied" : result.matches("!.*|false") ? result
                : "yes";
    }

    /** Runs each call as bob on ann's directory d and file d/f, with each pair of modes. */
    private static void calls() {
        Map<String, Conformance.Body> calls = new LinkedHashMap<>();
        calls.put("getFileStatus", c -> c.status("d/f"));
        calls.put("getFileStatus of a missing file", c -> c.status("d/missing"));
        calls.put("listStatus", c -> c.fs.listStatus(c.p("d")));
        calls.put("listStatus of a file", c -> c.fs.listStatus(c.p("d/f")));
        calls.put("open", c -> c.read("d/f"));
        calls.put("getFileBlockLocations", c -> c.fs.getFileBlockLocations(c.p("d/f"), 0, 1));
        calls.put("getContentSummary", c -> c.fs.getContentSummary(c.p("d")));
        calls.put("create", c -> c.make("d/new"));
        calls.put("overwrite", c -> c.make("d/f"));
        calls.put("append", c -> c.append("d/f", 0));
        calls.put("truncate", c -> c.fs.truncate(c.p("d/f"), 0));
        calls.put("mkdirs", c -> c.make("d/a/b/"));
        calls.put("mkdirs of an existing directory", c -> c.make("d/"));
        calls.put("delete", c -> c.fs.delete(c.p("d/f"), false));
        calls.put("delete of a missing file", c -> c.fs.delete(c.p("d/missing"), false));
        calls.put("delete recursively", c -> c.fs.delete(c.p("d"), true));
        calls.put("rename out", c -> c.fs.rename(c.p("d/f"), c.p("out")));
        calls.put("rename in", c -> c.make("in").fs.rename(c.p("in"), c.p("d")));
        calls.put("rename2 over", c -> c.make("in").attempt(() -> c.rename2("in", "d/f", Rename.OVERWRITE)));
        calls.put("setReplication", c -> c.fs.setReplication(c.p("d/f"), (short) 2));
        calls.put("setTimes", c -> c.attempt(() -> c.fs.setTimes(c.p("d/f"), 1, 1)));
        calls.put("setPermission", c -> c.attempt(() -> c.fs.setPermission(c.p("d/f"), mode(0))));
        calls.put("setXAttr", c -> c.attempt(() -> c.fs.setXAttr(c.p("d/f"), "user.a", new byte[1])));
        calls.put("getXAttrs", c -> c.fs.getXAttrs(c.p("d/f")));
        calls.put("listXAttrs", c -> c.fs.listXAttrs(c.p("d/f")));
        calls.put("isFileClosed", c -> c.dfs().isFileClosed(c.p("d/f")));
        int[][] modes = {{0700, 0666}, {0711, 0600}, {0755, 0644}, {0755, 0666}, {0777, 0600}};
        calls.forEach((name, call) -> add("permissions/" + name, c -> {
            List<String> results = new ArrayList<>();
            for (int[] bits : modes) {
                c.fs.delete(c.directory, true);
                c.make("d/f").own(".", "ann", null, 0777).own("d", "ann", null, bits[0])
                        .own("d/f", "ann", null, bits[1]);
                results.add(String.format("%o/%o %s", bits[0], bits[1], allowed(c.as("bob"), call)));
            }
            return results;
        }));
    }

    private static void classes() {
        for (String user : List.of("ann", "daemon", "bob")) {
            for (int bits : new int[] {0640, 0153, 0007}) {
                add("access/" + user + " " + Integer.toOctalString(bits), c -> {
                    Case other = c.make("f").own("f", "ann", "daemon", bits).as(user);
                    return List.of(FsAction.values()).stream().filter(action ->
                            c.attempt(() -> other.fs.access(c.p("f"), action)).equals("ok")).map(it -> it.SYMBOL)
                                    .toList();
                });
            }
        }
        add("access/denied", c -> c.make("f").attempt(() -> c.as("bob").fs.access(c.p("f"), FsAction.WRITE)));
        add("access/superuser", c ->
                c.make("f").own("f", "ann", null, 0).attempt(() -> c.fs.access(c.p("f"), FsAction.ALL)));
        for (String[] to : new String[][] {{"bob", null}, {"daemon", null}, {null, "daemon"}, {null, "staff"}}) {
            add("permissions/owner sets " + to[0] + ":" + to[1], c -> {
                Case owner = c.make("f").own("f", "daemon", null, 0644).as("daemon");
                return all(c.attempt(() -> owner.fs.setOwner(c.p("f"), to[0], to[1])), c.owner("f"));
            });
        }
        add("permissions/another user sets the group", c ->
                c.make("f").own("f", "ann", null, 0666).attempt(() ->
                        c.as("daemon").fs.setOwner(c.p("f"), null, "daemon")));
        add("permissions/owner sets a quota", c ->
                c.own(".", "ann", null, 0755).attempt(() -> c.as("ann").dfs().setQuota(c.directory, 5, 5)));
        add("permissions/delete with a closed subdirectory", c -> {
            Case ann = c.own(".", "ann", null, 0755).as("ann").make("d/empty/", "e/full/f");
            c.own("d/empty", "bob", null, 0700).own("e/full", "bob", null, 0700);
            return all(c.change(() -> ann.fs.delete(c.p("d"), true)), c.change(() -> ann.fs.delete(c.p("e"), true)));
        });
        add("permissions/concat", c -> c.write("f", 5).write("g", 5).own("f", "ann", null, 0644)
                .change(() -> c.as("ann").fs.concat(c.p("f"), new Path[] {c.p("g")})));
    }

    private static void stickyBit() {
        for (String user : List.of("ann", "bob", "eve")) {
            Map<String, Conformance.Body> calls = new LinkedHashMap<>();
            calls.put("delete", c -> c.fs.delete(c.p("f"), false));
            calls.put("rename", c -> c.fs.rename(c.p("f"), c.p("g")));
            calls.put("rename2 over", c -> c.make("g").attempt(() -> c.rename2("g", "f", Rename.OVERWRITE)));
            calls.put("setXAttr on the directory", c ->
                    c.attempt(() -> c.fs.setXAttr(c.directory, "user.a", new byte[1])));
            calls.forEach((name, call) -> add("sticky/" + name + " by " + user, c ->
                    allowed(c.make("f").own(".", "ann", null, 01777).own("f", "bob", null, 0666).as(user), call)));
        }
    }

    private static void identities() {
        add("identity/client with a token", c -> {
            c.dfs();
            UserGroupInformation ann = UserGroupInformation.createRemoteUser("ann");
            ann.addToken(new Token<>(new byte[4], new byte[4], new Text("YARN_AM_RM_TOKEN"), new Text("yarn")));
            Case holder = c.own(".", "bob", null, 0777).client(ann);
            return all(holder.write("f", 1000).read("f"), c.owner("f"));
        });
        add("identity/proxy user", c -> {
            var proxy = UserGroupInformation.createProxyUser("ann", UserGroupInformation.createRemoteUser("hive"));
            c.own(".", "bob", null, 0777).client(proxy).make("d/");
            return c.owner("d");
        });
        add("identity/home and trash directories", c ->
                all(c.as("ann").fs.getHomeDirectory(), c.as("ann").fs.getTrashRoot(c.directory)));
    }
}
