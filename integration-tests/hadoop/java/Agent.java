import java.io.BufferedReader;
import java.io.File;
import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.io.RandomAccessFile;
import java.net.URI;
import java.security.MessageDigest;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.DFSOutputStream;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.client.HdfsDataInputStream;
import org.apache.hadoop.hdfs.protocol.DatanodeInfo;
import org.apache.hadoop.security.Credentials;
import org.apache.hadoop.security.UserGroupInformation;

/**
 * A Hadoop client that a test steers. Each line of standard input is a command with tab-separated arguments. Each gets
 * one line of output: "ok RESULT" or "error EXCEPTION". Writers are named by their path, and readers by any word.
 */
public final class Agent {
    private final Map<String, FSDataOutputStream> writers = new HashMap<>();
    private final Map<String, FSDataInputStream> readers = new HashMap<>();
    private final ExecutorService pool = Executors.newCachedThreadPool();
    private final List<Future<?>> jobs = new ArrayList<>();
    private final AtomicLong progress = new AtomicLong();
    private volatile boolean stopping;
    private DistributedFileSystem fs;

    public static void main(String[] args) throws IOException {
        // Hadoop logs errors to standard output.
        PrintStream output = System.out;
        System.setOut(System.err);
        Agent agent = new Agent();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; output.flush()) {
            try {
                output.println("ok " + agent.run(line.split("\t")));
            } catch (Exception e) {
                e.printStackTrace();
                output.println("error " + e.toString().replace('\n', ' '));
            }
        }
        Runtime.getRuntime().halt(0);
    }

    private Object run(String[] a) throws Exception {
        switch (a[0]) {
            case "connect" -> connect(a[1], Arrays.copyOfRange(a, 2, a.length));
            case "create" -> writers.put(a[1],
                    fs.create(new Path(a[1]), false, 4096, Short.parseShort(a[2]), Long.parseLong(a[3])));
            case "append" -> writers.put(a[1], fs.append(new Path(a[1])));
            case "write" -> write(writers.get(a[1]), a[2], Long.parseLong(a[3]));
            case "hflush" -> writers.get(a[1]).hflush();
            case "hsync" -> writers.get(a[1]).hsync();
            case "close" -> writers.remove(a[1]).close();
            case "open" -> readers.put(a[1], fs.open(new Path(a[2])));
            case "trust" -> fs.setVerifyChecksum(false);
            case "drop" -> readers.remove(a[1]).close();
            case "log" -> log(writers.get(a[1]), a[2], Integer.parseInt(a[3]));
            case "churn" -> churn(new Path(a[1]), Integer.parseInt(a[2]));
            case "concat" -> fs.concat(new Path(a[1]), new Path[] {new Path(a[2])});
            case "reload" -> UserGroupInformation.getLoginUser()
                    .addCredentials(Credentials.readTokenStorageFile(new File(a[1]), new Configuration()));
            case "stop" -> stop();
            default -> {
                return query(a);
            }
        }
        return "";
    }

    private Object query(String[] a) throws Exception {
        return switch (a[0]) {
            case "pipeline" -> pipeline(writers.get(a[1]));
            case "read" -> digest(readers.get(a[1]), Long.parseLong(a[2]));
            case "rest" -> rest(readers.remove(a[1]));
            case "cat" -> rest(fs.open(new Path(a[1])));
            case "source" -> ((HdfsDataInputStream) readers.get(a[1])).getCurrentDatanode().getXferAddr();
            case "topology" -> topology(fs.getFileBlockLocations(new Path(a[1]), 0, 1)[0]);
            case "recoverLease" -> fs.recoverLease(new Path(a[1]));
            case "isFileClosed" -> fs.isFileClosed(new Path(a[1]));
            case "rename" -> fs.rename(new Path(a[1]), new Path(a[2]));
            case "delete" -> fs.delete(new Path(a[1]), true);
            case "blake3" -> blake3(a[1], Integer.parseInt(a[2]));
            case "progress" -> progress();
            default -> throw new IllegalArgumentException("unknown command: " + a[0]);
        };
    }

    /** Starts a new client. Its settings are the defaults and those of the given site files. */
    private void connect(String url, String[] siteFiles) throws IOException {
        Configuration conf = new Configuration();
        for (String file : siteFiles) {
            conf.addResource(new Path(file));
        }
        fs = (DistributedFileSystem) FileSystem.newInstance(URI.create(url), conf);
    }

    /** Continues the stream with the local file's bytes, up to the offset `end`. */
    private static void write(FSDataOutputStream out, String local, long end) throws IOException {
        try (RandomAccessFile in = new RandomAccessFile(local, "r")) {
            byte[] bytes = new byte[Math.toIntExact(end - out.getPos())];
            in.seek(out.getPos());
            in.readFully(bytes);
            out.write(bytes);
        }
    }

    /** The addresses of the current pipeline, which are none before the first packet of a block. */
    private static String pipeline(FSDataOutputStream out) {
        DatanodeInfo[] nodes = ((DFSOutputStream) out.getWrappedStream()).getPipeline();
        return nodes == null ? "" : String.join(" ", Arrays.stream(nodes).map(DatanodeInfo::getXferAddr).toList());
    }

    private static String topology(BlockLocation block) throws IOException {
        List<String> replicas = new ArrayList<>();
        for (int i = 0; i < block.getNames().length; i++) {
            replicas.add(block.getNames()[i] + "," + block.getHosts()[i] + "," + block.getTopologyPaths()[i]);
        }
        return String.join(" ", replicas);
    }

    /** Reads up to `limit` bytes, and returns their number and their SHA-256. */
    private static String digest(InputStream in, long limit) throws Exception {
        MessageDigest sha = MessageDigest.getInstance("SHA-256");
        byte[] buffer = new byte[65_536];
        long total = 0;
        for (int n; total < limit && (n = in.read(buffer, 0, (int) Math.min(buffer.length, limit - total))) > 0; ) {
            sha.update(buffer, 0, n);
            total += n;
        }
        return total + " " + HexFormat.of().formatHex(sha.digest());
    }

    /** What b3sum prints for the start of a local file. The library is on the class path only at run time. */
    private static String blake3(String local, int length) throws Exception {
        try (InputStream in = new FileInputStream(local)) {
            var hash = Class.forName("org.apache.commons.codec.digest.Blake3").getMethod("hash", byte[].class);
            return HexFormat.of().formatHex((byte[]) hash.invoke(null, (Object) in.readNBytes(length)));
        }
    }

    private static String rest(InputStream in) throws Exception {
        try (in) {
            return digest(in, Long.MAX_VALUE);
        }
    }

    /** Repeats a step in the background until "stop". */
    private void repeat(Callable<?> step) {
        jobs.add(pool.submit(() -> {
            while (!stopping) {
                step.call();
            }
            return null;
        }));
    }

    /** Writes and flushes records until the local file ends. The progress is the flushed length. */
    private void log(FSDataOutputStream out, String local, int record) {
        long length = new File(local).length();
        progress.set(0);
        repeat(() -> {
            write(out, local, Math.min(out.getPos() + record, length));
            out.hflush();
            progress.set(out.getPos());
            // Spreads the local file over a long time, like an application's log.
            Thread.sleep(5);
            return null;
        });
    }

    /**
     * Runs operations that would fail if they were applied twice or lost. Round N leaves only the file "kept-N". The
     * progress is the number of rounds.
     */
    private void churn(Path directory, int threads) {
        AtomicLong rounds = new AtomicLong();
        progress.set(0);
        for (int i = 0; i < threads; i++) {
            repeat(() -> {
                long round = rounds.getAndIncrement();
                Path first = new Path(directory, "first-" + round);
                Path second = new Path(directory, "second-" + round);
                fs.create(first, false).close();
                require(fs.rename(first, second), "rename " + first);
                fs.rename(second, new Path(directory, "kept-" + round), Rename.NONE);
                fs.create(first, false).close();
                require(fs.delete(first, false), "delete " + first);
                return progress.incrementAndGet();
            });
        }
    }

    private static void require(boolean result, String call) throws IOException {
        if (!result) {
            throw new IOException(call + " returned false");
        }
    }

    /** Throws the failure of a background job, if there is one. */
    private long progress() throws Exception {
        for (Future<?> job : jobs) {
            if (job.isDone()) {
                job.get();
            }
        }
        return progress.get();
    }

    private void stop() throws Exception {
        stopping = true;
        for (Future<?> job : jobs) {
            job.get();
        }
        jobs.clear();
        stopping = false;
    }
}
