import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.function.IntFunction;
import org.apache.hadoop.fs.FileRange;

/** Calls that the Hadoop 3.3.4 client does not have. */
final class NewerClientCases extends Cases {
    static void register() {
        add("vectored/heap buffers", c -> vectored(c, ByteBuffer::allocate));
        add("vectored/direct buffers", c -> vectored(c, ByteBuffer::allocateDirect));
        add("service/enclosing root", c -> c.dfs().getEnclosingRoot(c.directory));
        add("snapshot/listing", c -> {
            SnapshotCases.snapshot(c.make("d/"), "a").fs.createSnapshot(c.p("d"), "b");
            List<Object> paths = new ArrayList<>();
            for (var snapshot : c.dfs().getSnapshotListing(c.p("d"))) {
                paths.add(snapshot.getFullPath());
            }
            return paths;
        });
    }

    private static Object vectored(Case c, IntFunction<ByteBuffer> allocate) throws Exception {
        List<FileRange> ranges = List.of(
                FileRange.createFileRange(BLOCK - 100, 70_000),
                FileRange.createFileRange(3, 10),
                FileRange.createFileRange(600, 1),
                FileRange.createFileRange(ReadCases.LENGTH - 1500, 1500));
        c.reader(ReadCases.shared(c)).readVectored(ranges, allocate);
        List<String> results = new ArrayList<>();
        for (FileRange range : ranges) {
            ByteBuffer buffer = range.getData().get();
            byte[] found = new byte[buffer.remaining()];
            buffer.get(found);
            results.add(compare(range.getOffset(), found));
        }
        return results;
    }
}
