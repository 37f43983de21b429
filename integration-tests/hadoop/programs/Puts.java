import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Arrays;
import java.util.Random;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.hadoop.hbase.TableName;
import org.apache.hadoop.hbase.client.ColumnFamilyDescriptorBuilder;
import org.apache.hadoop.hbase.client.Connection;
import org.apache.hadoop.hbase.client.ConnectionFactory;
import org.apache.hadoop.hbase.client.Get;
import org.apache.hadoop.hbase.client.Put;
import org.apache.hadoop.hbase.client.Table;
import org.apache.hadoop.hbase.client.TableDescriptorBuilder;
import org.apache.hadoop.hbase.util.Bytes;

/** An HBase client that puts numbered rows in the background. Each request is a word, and each response a number. */
public final class Puts {
    private static final TableName NAME = TableName.valueOf("rows");
    private static final byte[] COLUMN = {'c'};
    private static final AtomicInteger ACKNOWLEDGED = new AtomicInteger();
    private static volatile boolean stops;

    public static void main(String[] ignored) throws Exception {
        Connection hbase = ConnectionFactory.createConnection();
        var writer = new FutureTask<>(() -> write(hbase.getTable(NAME)));
        var requests = new BufferedReader(new InputStreamReader(System.in));
        for (String request; (request = requests.readLine()) != null; ) {
            int response = 0;
            switch (request) {
                case "start" -> {
                    var family = ColumnFamilyDescriptorBuilder.of(COLUMN);
                    var table = TableDescriptorBuilder.newBuilder(NAME).setColumnFamily(family);
                    hbase.getAdmin().createTable(table.build());
                    new Thread(writer).start();
                }
                case "progress" -> response = writer.isDone() ? writer.get() : ACKNOWLEDGED.get();
                case "stop" -> {
                    stops = true;
                    response = writer.get();
                }
                case "port" -> response = hbase.getRegionLocator(NAME).getRegionLocation(COLUMN, true).getPort();
                case "servers" -> response = hbase.getAdmin().getRegionServers().size();
                case "flush" -> hbase.getAdmin().flush(NAME);
                case "roll" -> {
                    for (var server : hbase.getAdmin().getRegionServers()) {
                        hbase.getAdmin().rollWALWriter(server);
                    }
                }
                case "intact" -> response = countIntact(hbase.getTable(NAME));
                default -> throw new IllegalArgumentException(request);
            }
            System.out.println(response);
        }
    }

    /** A few values are larger than the packets of Hadoop's own writer. */
    private static byte[] value(int row) {
        var value = new byte[row % 500 == 7 ? 9 << 20 : 1 + row % 3000];
        new Random(row).nextBytes(value);
        return value;
    }

    private static int write(Table table) throws Exception {
        for (int row = 0; !stops; row = ACKNOWLEDGED.incrementAndGet()) {
            table.put(new Put(Bytes.toBytes(row)).addColumn(COLUMN, COLUMN, value(row)));
        }
        return ACKNOWLEDGED.get();
    }

    private static int countIntact(Table table) throws Exception {
        int intact = 0;
        for (int row = 0; row < ACKNOWLEDGED.get(); row++) {
            intact += Arrays.equals(table.get(new Get(Bytes.toBytes(row))).value(), value(row)) ? 1 : 0;
        }
        return intact;
    }
}
