import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.Random;
import org.apache.hadoop.hbase.HBaseConfiguration;
import org.apache.hadoop.hbase.LocalHBaseCluster;
import org.apache.hadoop.hbase.TableName;
import org.apache.hadoop.hbase.client.ColumnFamilyDescriptorBuilder;
import org.apache.hadoop.hbase.client.ConnectionFactory;
import org.apache.hadoop.hbase.client.Get;
import org.apache.hadoop.hbase.client.Put;
import org.apache.hadoop.hbase.client.Table;
import org.apache.hadoop.hbase.client.TableDescriptorBuilder;
import org.apache.hadoop.hbase.util.Bytes;
import org.apache.hadoop.hbase.zookeeper.MiniZooKeeperCluster;
import org.apache.hadoop.metrics2.lib.DefaultMetricsSystem;

/**
 * Runs one HBase with its default log writer on each file system. They share this JVM, and so its compiled code.
 *
 * <p>A request is the line `URL COUNT`. One thread puts COUNT rows. The response is the time in seconds.
 */
public final class HBaseClient {
    private static final TableName NAME = TableName.valueOf("rows");
    private static final byte[] COLUMN = {'c'};
    private static final int VALUE_BYTES = 100;

    public static void main(String[] ignored) {
        try {
            serve();
        } catch (Throwable error) {
            error.printStackTrace();
        }
        Runtime.getRuntime().halt(1);
    }

    private static void serve() throws Exception {
        var responses = System.out;
        System.setOut(System.err);
        DefaultMetricsSystem.setMiniClusterMode(true);
        int zookeeper = new MiniZooKeeperCluster().startup(new File("zookeeper"));
        Map<String, Table> tables = new HashMap<>();
        var value = new byte[VALUE_BYTES];
        new Random(1).nextBytes(value);
        var requests = new BufferedReader(new InputStreamReader(System.in));
        long row = 0;
        for (String line; (line = requests.readLine()) != null; ) {
            String[] words = line.split(" ");
            if (!tables.containsKey(words[0])) {
                tables.put(words[0], start(words[0], zookeeper, "hbase" + tables.size()));
            }
            Table table = tables.get(words[0]);
            long began = System.nanoTime();
            for (int left = Integer.parseInt(words[1]); left > 0; left--) {
                table.put(new Put(Bytes.toBytes(++row)).addColumn(COLUMN, COLUMN, value));
            }
            double seconds = (System.nanoTime() - began) / 1e9;
            if (!Arrays.equals(table.get(new Get(Bytes.toBytes(row))).value(), value)) {
                throw new IOException("wrong result: row " + row);
            }
            responses.println(seconds);
        }
    }

    private static Table start(String url, int zookeeper, String name) throws IOException {
        var conf = HBaseConfiguration.create();
        conf.set("hbase.rootdir", url);
        conf.set("hbase.tmp.dir", new File(name).getAbsolutePath());
        conf.set("hbase.zookeeper.quorum", "127.0.0.1:" + zookeeper);
        conf.set("zookeeper.znode.parent", "/" + name);
        conf.set("hbase.master.hostname", "127.0.0.1");
        conf.set("hbase.unsafe.regionserver.hostname", "127.0.0.1");
        for (String role : new String[] {"master", "regionserver"}) {
            conf.set("hbase." + role + ".ipc.address", "127.0.0.1");
            conf.setInt("hbase." + role + ".port", 0);
            conf.setInt("hbase." + role + ".info.port", -1);
        }
        new LocalHBaseCluster(conf, 1).startup();
        var hbase = ConnectionFactory.createConnection(conf);
        var family = ColumnFamilyDescriptorBuilder.of(COLUMN);
        hbase.getAdmin().createTable(TableDescriptorBuilder.newBuilder(NAME).setColumnFamily(family).build());
        return hbase.getTable(NAME);
    }
}
