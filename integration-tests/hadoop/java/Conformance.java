import java.io.PrintStream;
import java.net.URI;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.regex.Pattern;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.util.VersionInfo;

/**
 * Runs small cases against a file system and prints "name = result" for each. It judges nothing: the same program
 * records HDFS's results and produces Doldam's.
 *
 * <p>Usage: Conformance URL [REGEX]. URL names a new directory, and the current user must be a superuser. The user
 * "daemon" must be in the group "daemon".
 */
public final class Conformance {
    interface Body {
        Object run(Case c) throws Exception;
    }

    private static final Map<String, Body> CASES = new LinkedHashMap<>();

    static void register(String name, Body body) {
        if (CASES.put(name, body) != null) {
            throw new IllegalArgumentException("duplicate case: " + name);
        }
    }

    public static void main(String[] args) throws Exception {
        // Hadoop logs errors to standard output.
        PrintStream output = System.out;
        System.setOut(System.err);
        NamespaceCases.register();
        WriteCases.register();
        ReadCases.register();
        AttributeCases.register();
        PermissionCases.register();
        SnapshotCases.register();
        ServiceCases.register();
        if (!VersionInfo.getVersion().startsWith("3.3.")) {
            if (Boolean.getBoolean("reference")) {
                MediaTypes.install();
            }
            NewerClientCases.register();
        }
        Path base = new Path(URI.create(args[0]));
        Pattern filter = Pattern.compile(args.length > 1 ? args[1] : "");
        ExecutorService pool = Executors.newFixedThreadPool(6);
        Map<String, Future<String>> results = new LinkedHashMap<>();
        CASES.forEach((name, body) -> {
            if (filter.matcher(name).find()) {
                Path directory = new Path(base, "case" + results.size());
                results.put(name, pool.submit(() -> Case.run(name, directory, body)));
            }
        });
        for (var entry : results.entrySet()) {
            String result;
            try {
                result = entry.getValue().get(120, TimeUnit.SECONDS);
            } catch (TimeoutException e) {
                entry.getValue().cancel(true);
                result = "timed out";
            }
            if (result != null) {
                output.println(entry.getKey() + " = " + result);
            }
        }
        output.flush();
        // Shutdown hooks would wait for the streams of cases that timed out.
        Runtime.getRuntime().halt(0);
    }
}
