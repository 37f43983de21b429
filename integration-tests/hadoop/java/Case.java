import java.io.Closeable;
import java.io.IOException;
import java.io.InputStream;
import java.security.PrivilegedExceptionAction;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.protocol.HdfsFileStatus;
import org.apache.hadoop.hdfs.web.WebHdfsFileSystem;
import org.apache.hadoop.ipc.RemoteException;
import org.apache.hadoop.security.UserGroupInformation;

/** One case's directory and client, with helpers that describe results as text that is the same in every run. */
final class Case extends Cases {
    interface Action {
        void run() throws Exception;
    }

    /** Ends a case that needs hdfs://. */
    private static final class NotApplicable extends Error {}

    private static final String SUPERUSER = System.getProperty("user.name");
    private static final Configuration DEFAULTS = new Configuration();
    private static final Map<String, FileSystem> CLIENTS = new ConcurrentHashMap<>();

    static {
        DEFAULTS.setLong("dfs.blocksize", BLOCK);
    }

    final FileSystem fs;
    final Path directory;
    private final String name;
    private final List<Closeable> resources;

    private Case(String name, FileSystem fs, Path directory, List<Closeable> resources) {
        this.name = name;
        this.fs = fs;
        this.directory = directory;
        this.resources = resources;
    }

    /** Returns the result of the case, or null if it does not apply to the directory's scheme. */
    static String run(String name, Path directory, Conformance.Body body) throws Exception {
        Case c = new Case(name, null, directory, new ArrayList<>()).as(SUPERUSER);
        c.fs.mkdirs(directory);
        try {
            return c.attempt(() -> body.run(c));
        } catch (NotApplicable e) {
            return null;
        } finally {
            for (int i = c.resources.size() - 1; i >= 0; i--) {
                try {
                    c.resources.get(i).close();
                } catch (IOException | RuntimeException e) {
                    // Many cases leave a writer without its lease.
                }
            }
        }
    }

    // Clients

    Case as(String user) throws Exception {
        synchronized (CLIENTS) {
            if (!CLIENTS.containsKey(user)) {
                CLIENTS.put(user, FileSystem.newInstance(directory.toUri(), DEFAULTS, user));
            }
        }
        return new Case(name, CLIENTS.get(user), directory, resources);
    }

    /** A new client, and so another lease holder, with settings of the form "key=value". */
    Case client(String... settings) throws Exception {
        return client(UserGroupInformation.createRemoteUser(SUPERUSER), settings);
    }

    Case client(UserGroupInformation user, String... settings) throws Exception {
        Configuration conf = new Configuration(DEFAULTS);
        for (String setting : settings) {
            conf.set(setting.split("=")[0], setting.split("=")[1]);
        }
        PrivilegedExceptionAction<FileSystem> connect = () -> FileSystem.newInstance(directory.toUri(), conf);
        return new Case(name, keep(user.doAs(connect)), directory, resources);
    }

    DistributedFileSystem dfs() {
        if (fs instanceof DistributedFileSystem dfs) {
            return dfs;
        }
        throw new NotApplicable();
    }

    FileContext fc() throws IOException {
        return FileContext.getFileContext(fs.getUri(), DEFAULTS);
    }

    void rename2(String source, String target, Rename option) throws IOException {
        if (fs instanceof WebHdfsFileSystem web) {
            web.rename(p(source), p(target), option);
        } else {
            dfs().rename(p(source), p(target), option);
        }
    }

    <T extends Closeable> T keep(T resource) {
        resources.add(resource);
        return resource;
    }

    // Setup

    Path p(String relative) {
        return new Path(directory, relative);
    }

    /** The path without scheme and authority. */
    String absolute(String relative) {
        return p(relative).toUri().getPath();
    }

    /** Creates directories ("d/") and empty files. */
    Case make(String... entries) throws IOException {
        for (String entry : entries) {
            if (entry.endsWith("/")) {
                fs.mkdirs(p(entry));
            } else {
                fs.create(p(entry)).close();
            }
        }
        return this;
    }

    Case own(String path, String owner, String group, int bits) throws IOException {
        fs.setOwner(p(path), owner, group);
        fs.setPermission(p(path), mode(bits));
        return this;
    }

    Case write(String path, int length) throws IOException {
        finish(fs.create(p(path)), 0, length);
        return this;
    }

    Case append(String path, int length) throws IOException {
        long offset = status(path).getLen();
        finish(fs.append(p(path)), offset, length);
        return this;
    }

    /** Creates a file, flushes some bytes and leaves it open. WebHDFS has no such state. */
    FSDataOutputStream writer(String path, int length) throws IOException {
        FSDataOutputStream out = keep(dfs().create(p(path)));
        out.write(bytes(0, length));
        out.hflush();
        return out;
    }

    FSDataInputStream reader(String path) throws IOException {
        return keep(fs.open(p(path)));
    }

    // Results

    FileStatus status(String path) throws IOException {
        return fs.getFileStatus(p(path));
    }

    /** Reads a whole file and compares it with the shared content. */
    String read(String path) throws IOException {
        try (InputStream in = fs.open(p(path))) {
            return compare(0, in.readAllBytes());
        }
    }

    /** The length, the content and the lengths of the blocks. */
    String file(String path) throws IOException {
        var blocks = Arrays.stream(fs.getFileBlockLocations(p(path), 0, Long.MAX_VALUE)).map(b -> b.getLength());
        return "length " + status(path).getLen() + ", read " + read(path) + ", blocks " + blocks.toList();
    }

    String owner(String path) throws IOException {
        FileStatus status = status(path);
        return status.getPermission() + " " + status.getOwner().replace(SUPERUSER, "SUPERUSER") + ":"
                + status.getGroup();
    }

    /** The result or the exception class. The message goes to standard error. */
    String attempt(Callable<?> call) {
        try {
            return show(call.call());
        } catch (Exception e) {
            System.err.println(name + " threw " + e.toString().lines().findFirst().orElse(""));
            String type = e instanceof RemoteException remote ? "remote " + remote.getClassName()
                    : e.getClass().getName();
            return "!" + type.replace("org.apache.hadoop.", "");
        }
    }

    String attempt(Action action) {
        return attempt(() -> {
            action.run();
            return "ok";
        });
    }

    /** The result, then the entries that vanished (-), appeared (+) or moved (old>new), by their inode numbers. */
    String change(Callable<?> call) throws IOException {
        Map<String, Long> before = tree(directory, new TreeMap<>());
        StringBuilder text = new StringBuilder(attempt(call));
        Map<String, Long> after = tree(directory, new TreeMap<>());
        before.forEach((path, inode) -> {
            String now = after.keySet().stream().filter(it -> after.get(it).equals(inode)).findAny().orElse(null);
            text.append(now == null ? " -" + path : now.equals(path) ? "" : " " + path + ">" + now);
        });
        after.forEach((path, inode) -> text.append(before.containsValue(inode) ? "" : " +" + path));
        return text.toString();
    }

    String change(Action action) throws IOException {
        return change(() -> attempt(action));
    }

    private Map<String, Long> tree(Path parent, Map<String, Long> inodes) throws IOException {
        for (FileStatus status : fs.listStatus(parent)) {
            inodes.put(show(status.getPath()) + (status.isDirectory() ? "/" : ""),
                    ((HdfsFileStatus) status).getFileId());
            if (status.isDirectory()) {
                tree(status.getPath(), inodes);
            }
        }
        return inodes;
    }

    String show(Object value) {
        if (value instanceof Path path) {
            String full = path.toUri().getPath();
            String base = directory.toUri().getPath();
            return full.equals(base) ? "." : full.replace(base + "/", "");
        } else if (value instanceof FileStatus status) {
            return show(status.getPath()) + (status.isDirectory() ? "/" : ":" + status.getLen());
        } else if (value instanceof byte[] bytes) {
            return "0x" + HexFormat.of().formatHex(bytes);
        } else if (value instanceof Object[] items) {
            return show(Arrays.asList(items));
        } else if (value instanceof List<?> items) {
            return items.stream().map(this::show).toList().toString();
        } else if (value instanceof Map<?, ?> map) {
            return map.entrySet().stream().map(it -> it.getKey() + ":" + show(it.getValue())).sorted().toList()
                    .toString();
        }
        return String.valueOf(value);
    }
}
