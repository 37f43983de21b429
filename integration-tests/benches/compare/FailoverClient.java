import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.concurrent.Callable;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;

/**
 * The Java client of the failover mode. It responds to each line with a number.
 *
 * <p>`start DIRECTORY SECONDS` connects with the site files in DIRECTORY, and starts to write and check small files in
 * turn. `finish` waits until SECONDS have passed, and returns the longest time that an operation took. `calls` and
 * `failures` return their counts.
 */
public final class FailoverClient {
    private static final byte[] CONTENT = new byte[4096];
    private static final int WARM_UP_FILES = 10;
    private static final int PAUSE_MS = 10;

    private long longestNanos;
    private int calls;
    private int failures;
    private Thread load;

    public static void main(String[] ignored) throws Exception {
        var requests = new BufferedReader(new InputStreamReader(System.in));
        FailoverClient client = null;
        for (String line; (line = requests.readLine()) != null; ) {
            String[] words = line.split(" ");
            if (words[0].equals("start")) {
                client = new FailoverClient();
                client.start(words[1], Integer.parseInt(words[2]));
            } else {
                client.load.join();
            }
            System.out.println(switch (words[0]) {
                case "calls" -> client.calls;
                case "failures" -> client.failures;
                default -> client.longestNanos / 1e9;
            });
        }
    }

    private void start(String directory, int seconds) throws IOException, InterruptedException {
        var conf = new Configuration();
        conf.addResource(new Path(directory, "core-site.xml"));
        conf.addResource(new Path(directory, "hdfs-site.xml"));
        // A user of its own gives this client a connection of its own.
        FileSystem fs = FileSystem.newInstance(FileSystem.getDefaultUri(conf), conf, System.getProperty("user.name"));
        String home = "/java-" + System.nanoTime() + "/";
        for (int index = 0; index < WARM_UP_FILES; index++) {
            write(fs, new Path(home + "warm-up" + index));
        }
        long end = System.nanoTime() + seconds * 1_000_000_000L;
        load = new Thread(() -> {
            try (fs) {
                while (System.nanoTime() < end) {
                    var file = new Path(home + calls);
                    measure(() -> write(fs, file));
                    measure(() -> fs.getFileStatus(file).getLen() == CONTENT.length);
                    Thread.sleep(PAUSE_MS);
                }
            } catch (IOException | InterruptedException error) {
                error.printStackTrace();
                failures++;
            }
        });
        load.start();
    }

    private static boolean write(FileSystem fs, Path file) throws IOException {
        try (var out = fs.create(file, false)) {
            out.write(CONTENT);
        }
        return true;
    }

    private void measure(Callable<Boolean> operation) {
        long began = System.nanoTime();
        try {
            failures += operation.call() ? 0 : 1;
        } catch (Exception error) {
            error.printStackTrace();
            failures++;
        }
        calls++;
        longestNanos = Math.max(longestNanos, System.nanoTime() - began);
    }
}
