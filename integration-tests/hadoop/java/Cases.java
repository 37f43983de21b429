import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.permission.FsPermission;

/** Static helpers for the cases. They are inherited, because the unnamed package allows no static imports. */
abstract class Cases {
    /** The block size of all cases: the smallest that HDFS accepts by default. */
    static final int BLOCK = 1 << 20;

    static void add(String name, Conformance.Body body) {
        Conformance.register(name, body);
    }

    static FsPermission mode(int bits) {
        return new FsPermission((short) bits);
    }

    /** Part of the content that all files share. Each byte depends on its offset. */
    static byte[] bytes(long offset, int length) {
        byte[] bytes = new byte[length];
        for (int i = 0; i < length; i++) {
            long mixed = (offset + i + 1) * 0x9E3779B97F4A7C15L;
            bytes[i] = (byte) ((mixed ^ mixed >>> 29) * 0xBF58476D1CE4E5B9L >>> 56);
        }
        return bytes;
    }

    /** Writes part of the shared content and closes the stream. */
    static void finish(FSDataOutputStream out, long offset, int length) throws IOException {
        try (out) {
            out.write(bytes(offset, length));
        }
    }

    static String compare(long offset, byte[] found) {
        int wrong = Arrays.mismatch(found, bytes(offset, found.length));
        return wrong < 0 ? found.length + " bytes" : found.length + " bytes, wrong at " + wrong;
    }

    static void await(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            Thread.sleep(100);
        }
    }

    /** Runs the calls concurrently, and returns their results in order. */
    static <T> List<T> parallel(int threads, List<Callable<T>> calls) throws Exception {
        ExecutorService pool = Executors.newFixedThreadPool(threads);
        try {
            List<T> results = new ArrayList<>();
            for (Future<T> result : pool.invokeAll(calls)) {
                results.add(result.get());
            }
            return results;
        } finally {
            pool.shutdown();
        }
    }

    static List<Object> all(Object... results) {
        return Arrays.asList(results);
    }

    static <T> List<T> drain(RemoteIterator<T> iterator) throws IOException {
        List<T> items = new ArrayList<>();
        while (iterator.hasNext()) {
            items.add(iterator.next());
        }
        return items;
    }
}
