import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.zip.CRC32C;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileChecksum;

/** Reads, seeks, block locations and file checksums. */
final class ReadCases extends Cases {
    /** The length of the file that most cases read: two blocks and a short one. */
    static final int LENGTH = 2 * BLOCK + 1000;

    private static boolean written;

    static void register() {
        reads();
        blockLocations();
        checksums();
    }

    /** Returns the path of one file that all cases share. */
    static synchronized String shared(Case c) throws IOException {
        if (!written) {
            c.write("../shared", LENGTH);
            written = true;
        }
        return "../shared";
    }

    private static String readAt(FSDataInputStream in, long offset, int length) throws IOException {
        byte[] found = new byte[length];
        in.readFully(offset, found);
        return compare(offset, found);
    }

    private static void reads() {
        int[][] ranges = {
            {0, 1}, {0, 0}, {511, 2}, {513, 100}, {65_535, 2}, {70_000, 300_000}, {BLOCK - 1, 1}, {BLOCK - 1, 2},
            {BLOCK, 512}, {5, 2 * BLOCK}, {LENGTH - 1, 1}, {LENGTH - 1, 2}, {LENGTH, 1}, {-1, 1}
        };
        for (int[] range : ranges) {
            String name = range[1] + " at " + range[0];
            add("pread/" + name, c -> {
                var in = c.reader(shared(c));
                return all(readAt(in, range[0], range[1]), in.getPos());
            });
            add("seek/" + name, c -> {
                var in = c.reader(shared(c));
                in.read();
                in.seek(range[0]);
                return all(compare(range[0], in.readNBytes(range[1])), in.getPos());
            });
        }
        add("seek/past the end", c -> c.attempt(() -> c.dfs().open(c.p(shared(c))).seek(LENGTH + 1)));
        add("seek/back and forth", c -> {
            var in = c.reader(shared(c));
            Random random = new Random(1);
            return random.ints(30, 0, LENGTH - 3000).mapToObj(offset -> c.attempt(() -> {
                in.seek(offset);
                return compare(offset, in.readNBytes(3000));
            })).distinct().toList();
        });
        add("pread/from four threads", c -> {
            var in = c.reader(shared(c));
            List<Callable<String>> reads = new Random(2).ints(40, 0, LENGTH - 9000)
                    .<Callable<String>>mapToObj(offset -> () -> readAt(in, offset, 9000)).toList();
            return parallel(4, reads).stream().distinct().toList();
        });
        add("pread/hedged", c -> {
            Case hedging = c.client("dfs.client.hedged.read.threadpool.size=2",
                    "dfs.client.hedged.read.threshold.millis=1");
            return readAt(hedging.reader(shared(c)), 77, 2 * BLOCK);
        });
        add("pread/open file", c -> {
            c.writer("f", BLOCK + 700);
            return readAt(c.reader("f"), BLOCK - 10, 710);
        });
        add("read/direct buffer", c -> {
            var in = c.keep(c.dfs().open(c.p(shared(c))));
            ByteBuffer buffer = ByteBuffer.allocateDirect(LENGTH + 1);
            while (in.read(buffer) > 0) {
                continue;
            }
            byte[] found = new byte[buffer.flip().remaining()];
            buffer.get(found);
            return compare(0, found);
        });
        add("read/skip and unbuffer", c -> {
            var in = c.keep(c.dfs().open(c.p(shared(c))));
            in.read();
            long skipped = in.skip(BLOCK);
            in.read();
            in.unbuffer();
            return all(skipped, in.available(), compare(BLOCK + 2, in.readAllBytes()));
        });
        add("read/from another replica", c -> {
            var in = c.keep(c.dfs().open(c.p(shared(c))));
            in.read();
            return all(in.seekToNewSource(1), compare(1, in.readAllBytes()));
        });
        add("read/without checksums", c -> {
            Case other = c.client();
            other.fs.setVerifyChecksum(false);
            return all(other.read(shared(c)), readAt(other.reader(shared(c)), 700, 70_000));
        });
        add("read/more blocks than are prefetched", c -> c.client("dfs.client.read.prefetch.size=1").read(shared(c)));
        add("read/openFile", c -> compare(0, c.keep(c.fs.openFile(c.p(shared(c))).build().get()).readAllBytes()));
        add("read/directory", c -> c.read("."));
        add("read/renamed after open", c -> {
            var in = c.write("f", 1000).keep(c.dfs().open(c.p("f")));
            c.fs.rename(c.p("f"), c.p("g"));
            return compare(0, in.readAllBytes());
        });
    }

    /** Each block as OFFSET+LENGTHxREPLICAS, with a remark if its parallel arrays disagree. */
    static List<String> locations(BlockLocation[] blocks) {
        List<String> lines = new ArrayList<>();
        for (BlockLocation block : blocks) {
            try {
                String[] names = block.getNames();
                boolean consistent = block.getHosts().length == names.length && !block.isCorrupt();
                for (int i = 0; i < names.length; i++) {
                    consistent &= block.getTopologyPaths()[i].matches("/[^/]+/.+") && !block.getHosts()[i].isEmpty();
                }
                long replicas = Arrays.stream(names).distinct().count();
                lines.add(block.getOffset() + "+" + block.getLength() + "x" + replicas
                        + (consistent ? "" : " " + block));
            } catch (IOException e) {
                throw new IllegalStateException(e);
            }
        }
        return lines;
    }

    private static void blockLocations() {
        long[][] ranges = {
            {0, LENGTH}, {0, 0}, {0, 1}, {0, BLOCK}, {0, BLOCK + 1}, {BLOCK - 1, 2}, {BLOCK, 1}, {BLOCK + 5, 0},
            {LENGTH - 1, 100}, {LENGTH, 1}, {9 * BLOCK, 1}, {-1, 1}, {0, -1}
        };
        for (long[] range : ranges) {
            add("locations/" + range[1] + " at " + range[0], c ->
                    locations(c.fs.getFileBlockLocations(c.p(shared(c)), range[0], range[1])));
        }
        add("locations/directory", c -> c.fs.getFileBlockLocations(c.directory, 0, 1));
        add("locations/storage types", c -> c.fs.getFileBlockLocations(c.p(shared(c)), 0, 1)[0].getStorageTypes());
        add("locations/FileContext", c -> locations(c.fc().getFileBlockLocations(c.p(shared(c)), 0, LENGTH)));
    }

    private static String show(Case c, FileChecksum checksum) {
        return checksum == null ? "null" : checksum.getAlgorithmName() + " " + c.show(checksum.getBytes());
    }

    private static void checksums() {
        for (int length : new int[] {0, 1, 512, 70_000, BLOCK, BLOCK + 1, LENGTH}) {
            add("checksum/" + length + " bytes", c -> show(c, c.write("f", length).fs.getFileChecksum(c.p("f"))));
        }
        for (int length : new int[] {0, 1, 512, 70_001, BLOCK, BLOCK + 700, LENGTH, LENGTH + 1}) {
            add("checksum/first " + length, c -> show(c, c.dfs().getFileChecksum(c.p(shared(c)), length)));
            if (length > 0) {
                // HDFS 2.7 has no composite CRC, so the reference is the CRC32C of the content.
                add("composite/first " + length, c -> {
                    CRC32C crc = new CRC32C();
                    crc.update(bytes(0, Math.min(length, LENGTH)));
                    var fs = c.client("dfs.checksum.combine.mode=COMPOSITE_CRC").dfs();
                    FileChecksum found = fs.getFileChecksum(c.p(shared(c)), length);
                    return all(found.getAlgorithmName(),
                            ByteBuffer.wrap(found.getBytes()).getInt() == (int) crc.getValue());
                });
            }
        }
        add("checksum/after an append", c ->
                show(c, c.write("f", 700).append("f", 69_300).fs.getFileChecksum(c.p("f"))));
        add("checksum/directory", c -> c.fs.getFileChecksum(c.directory));
        for (String setting : List.of("dfs.checksum.type=CRC32", "dfs.bytes-per-checksum=4096")) {
            add("checksum/" + setting.replace('=', ' '), c ->
                    show(c, c.client(setting).write("f", 70_000).dfs().getFileChecksum(c.p("f"))));
        }
    }
}
