import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.security.PrivilegedExceptionAction;
import java.util.Arrays;
import java.util.Base64;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FsShell;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.HdfsConfiguration;
import org.apache.hadoop.security.AccessControlException;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.util.ToolRunner;

/**
 * Runs many `hadoop fs` commands in one JVM, each with a new client.
 *
 * <p>A request is a line of Base64 fields: standard input, the user and the arguments. The response is a JSON array of
 * the exit code and, in Base64, standard output and standard error.
 */
public final class Shell {
    public static void main(String[] ignored) throws Exception {
        var requests = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        PrintStream responses = System.out;
        PrintStream log = System.err;
        var defaults = new HdfsConfiguration();
        defaults.size(); // Parses the XML files once.
        for (String line; (line = requests.readLine()) != null; ) {
            String[] fields = line.split(" ", -1);
            String[] arguments = Arrays.stream(fields).skip(2).map(Shell::text).toArray(String[]::new);
            var out = new ByteArrayOutputStream();
            var err = new ByteArrayOutputStream();
            System.setIn(new ByteArrayInputStream(Base64.getDecoder().decode(fields[0])));
            System.setOut(new PrintStream(out, true, StandardCharsets.UTF_8));
            System.setErr(new PrintStream(err, true, StandardCharsets.UTF_8));
            int code;
            try {
                PrivilegedExceptionAction<Integer> command = () -> run(new Configuration(defaults), arguments);
                code = UserGroupInformation.createRemoteUser(text(fields[1])).doAs(command);
                FileSystem.closeAll();
            } finally {
                System.setErr(log);
            }
            responses.printf("[%d, \"%s\", \"%s\"]%n", code, base64(out), base64(err));
            responses.flush();
        }
    }

    /** Also offers two commands of `hdfs dfsadmin`, which the client jars do not contain, and `access PATH`. */
    private static int run(Configuration conf, String[] arguments) throws Exception {
        if (arguments[0].startsWith("-")) {
            return ToolRunner.run(conf, new FsShell(), arguments);
        }
        var path = new Path(arguments[arguments.length - 1]);
        if (arguments[0].equals("access")) {
            for (FsAction action : new FsAction[] {FsAction.READ, FsAction.WRITE, FsAction.EXECUTE, FsAction.ALL}) {
                try {
                    path.getFileSystem(conf).access(path, action);
                    System.out.print("y");
                } catch (AccessControlException denied) {
                    System.out.print("n");
                }
            }
            return 0;
        }
        var fs = (DistributedFileSystem) path.getFileSystem(conf);
        switch (arguments[1]) {
            case "-allowSnapshot" -> fs.allowSnapshot(path);
            case "-setQuota" -> fs.setQuota(path, Long.parseLong(arguments[2]), Long.MAX_VALUE);
            default -> throw new IllegalArgumentException("unknown command: " + arguments[1]);
        }
        return 0;
    }

    private static String text(String field) {
        return new String(Base64.getDecoder().decode(field), StandardCharsets.UTF_8);
    }

    private static String base64(ByteArrayOutputStream bytes) {
        return Base64.getEncoder().encodeToString(bytes.toByteArray());
    }
}
