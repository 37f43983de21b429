import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.URI;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.security.AccessControlException;
import org.apache.hadoop.security.UserGroupInformation;

/**
 * The client of the Hadoop mode, with default settings.
 *
 * <p>A request is the line `OPERATION URL THREADS COUNT shared|own`. Each thread repeats the operation COUNT times below
 * URL, on a shared connection to the namenode or on its own. The response is the time in seconds. Any error or wrong
 * result ends the program.
 */
public final class HadoopClient {
    /** Not a superuser, so that permissions are checked, but an account whose groups HDFS can look up. */
    private static final String USER = "nobody";
    private static final int THREADS_MAX = 32;
    private static final int ENTRIES = 10;
    private static final int LARGE_ENTRIES = 1000;
    private static final int MIB = 1 << 20;
    private static final int SMALL_FILE_BYTES = 4096;
    private static final int RANGE_BYTES = 64 << 10;
    private static final int RECORD_BYTES = 1024;
    private static final byte[] RANDOM = new byte[MIB];
    private static final Map<String, List<FileSystem>> CLIENTS = new HashMap<>();

    public static void main(String[] ignored) {
        try {
            serve();
            System.exit(0);
        } catch (Throwable error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    private static void serve() throws Exception {
        new Random(1).nextBytes(RANDOM);
        ExecutorService pool = Executors.newFixedThreadPool(THREADS_MAX);
        var requests = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = requests.readLine()) != null; ) {
            String[] words = line.split(" ");
            URI url = URI.create(words[1]);
            if (!CLIENTS.containsKey(url.getAuthority())) {
                CLIENTS.put(url.getAuthority(), connect(url));
            }
            int count = Integer.parseInt(words[3]);
            var tasks = new ArrayList<Callable<Void>>();
            for (int thread = 0; thread < Integer.parseInt(words[2]); thread++) {
                FileSystem fs = CLIENTS.get(url.getAuthority()).get(words[4].equals("own") ? thread : 0);
                String home = url.getPath() + "/" + thread;
                tasks.add(() -> {
                    run(words[0], fs, home, count);
                    return null;
                });
            }
            long began = System.nanoTime();
            for (Future<Void> task : pool.invokeAll(tasks)) {
                task.get();
            }
            System.out.println((System.nanoTime() - began) / 1e9);
        }
    }

    /** Creates `/bench` for the user, and checks that the cluster enforces permissions. */
    private static List<FileSystem> connect(URI url) throws Exception {
        var conf = new Configuration();
        if (UserGroupInformation.isSecurityEnabled() || !UserGroupInformation.getCurrentUser().getTokens().isEmpty()) {
            // On a secured cluster, the ticket or token decides the user.
            return Collections.nCopies(THREADS_MAX, FileSystem.newInstance(url, conf));
        }
        try (FileSystem superuser = FileSystem.newInstance(url, conf)) {
            superuser.mkdirs(new Path("/bench"));
            superuser.setOwner(new Path("/bench"), USER, null);
            superuser.setPermission(new Path("/"), new FsPermission("755"));
        }
        var clients = new ArrayList<FileSystem>();
        while (clients.size() < THREADS_MAX) {
            // Each gets its own user object, and therefore its own connection.
            clients.add(FileSystem.newInstance(url, conf, USER));
        }
        try {
            clients.get(0).mkdirs(new Path("/forbidden"));
        } catch (AccessControlException expected) {
            return clients;
        }
        throw new IOException(url + " does not check permissions");
    }

    private static void run(String operation, FileSystem fs, String home, int count) throws IOException {
        switch (operation) {
            case "write" -> write(fs, new Path(home), count);
            case "read" -> read(fs, new Path(home), count);
            case "pread" -> readRandomly(fs, new Path(home).getParent().suffix("/0"), count);
            case "hflush", "hsync" -> flush(fs, new Path(home), count, operation.equals("hsync"));
            default -> {
                for (int index = 0; index < count; index++) {
                    check(call(operation, fs, home, index), operation + " in " + home);
                }
            }
        }
    }

    private static boolean call(String operation, FileSystem fs, String home, int index) throws IOException {
        var file = new Path(home + "/file" + index);
        switch (operation) {
            case "prepare":
                return fs.mkdirs(new Path(home + "/listed/" + index % ENTRIES));
            case "listLarge":
                return fs.listStatus(new Path(home).getParent().suffix("/0")).length == LARGE_ENTRIES;
            case "mkdirs":
                return fs.mkdirs(new Path(home + "/directory" + index));
            case "create+close":
                fs.create(file, false).close();
                return true;
            case "getFileStatus":
                return fs.getFileStatus(file).isFile();
            case "listStatus":
                return fs.listStatus(new Path(home + "/listed")).length == ENTRIES;
            case "rename":
                return fs.rename(file, new Path(home + "/renamed" + index));
            case "delete":
                return fs.delete(new Path(home + "/renamed" + index), false);
            case "write-small":
                try (var out = fs.create(file, false)) {
                    out.write(RANDOM, index, SMALL_FILE_BYTES);
                }
                return true;
            case "read-small":
                try (var in = fs.open(file)) {
                    byte[] found = in.readAllBytes();
                    return Arrays.equals(found, 0, found.length, RANDOM, index, index + SMALL_FILE_BYTES);
                }
            case "remove":
                return fs.delete(new Path(home), true);
            default:
                throw new IllegalArgumentException("unknown operation: " + operation);
        }
    }

    /** Each MiB starts with its number. */
    private static void write(FileSystem fs, Path file, int mebibytes) throws IOException {
        var buffer = ByteBuffer.wrap(RANDOM.clone());
        try (var out = fs.create(file, false)) {
            for (int index = 0; index < mebibytes; index++) {
                out.write(buffer.putInt(0, index).array());
            }
        }
    }

    private static void read(FileSystem fs, Path file, int mebibytes) throws IOException {
        var buffer = ByteBuffer.allocate(MIB);
        try (var in = fs.open(file)) {
            for (int index = 0; index < mebibytes; index++) {
                in.readFully(buffer.array());
                check(buffer.getInt(0) == index, "read of " + file);
            }
            check(in.read() == -1 && Arrays.equals(buffer.array(), 4, MIB, RANDOM, 4, MIB), "read of " + file);
        }
    }

    /** Reads unaligned ranges of a file that `write` made. */
    private static void readRandomly(FileSystem fs, Path file, int count) throws IOException {
        long mebibytes = fs.getFileStatus(file).getLen() / MIB;
        var random = new Random();
        var range = new byte[RANGE_BYTES];
        try (var in = fs.open(file)) {
            for (int index = 0; index < count; index++) {
                int inside = random.nextInt(4, MIB - RANGE_BYTES);
                in.readFully(random.nextLong(mebibytes) * MIB + inside, range);
                check(Arrays.equals(range, 0, RANGE_BYTES, RANDOM, inside, inside + RANGE_BYTES), "read of " + file);
            }
        }
    }

    private static void flush(FileSystem fs, Path file, int count, boolean syncs) throws IOException {
        try (var out = fs.create(file, false)) {
            for (int index = 0; index < count; index++) {
                out.write(RANDOM, index, RECORD_BYTES);
                if (syncs) {
                    out.hsync();
                } else {
                    out.hflush();
                }
            }
        }
        check(fs.getFileStatus(file).getLen() == (long) count * RECORD_BYTES, "hflush of " + file);
    }

    private static void check(boolean isCorrect, String what) throws IOException {
        if (!isCorrect) {
            throw new IOException("wrong result: " + what);
        }
    }
}
