import static org.apache.hadoop.fs.CreateFlag.APPEND;
import static org.apache.hadoop.fs.CreateFlag.CREATE;
import static org.apache.hadoop.fs.CreateFlag.LAZY_PERSIST;
import static org.apache.hadoop.fs.CreateFlag.NEW_BLOCK;
import static org.apache.hadoop.fs.CreateFlag.NO_LOCAL_WRITE;
import static org.apache.hadoop.fs.CreateFlag.OVERWRITE;
import static org.apache.hadoop.fs.CreateFlag.SYNC_BLOCK;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.EnumSet;
import java.util.List;
import java.util.concurrent.Callable;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.client.HdfsDataInputStream;
import org.apache.hadoop.hdfs.client.HdfsDataOutputStream;
import org.apache.hadoop.hdfs.client.HdfsDataOutputStream.SyncFlag;

/** Creating, appending, flushing, leases, truncate and concat. */
final class WriteCases extends Cases {
    /** The data bytes in a full packet, with the default settings. */
    private static final int PACKET = 126 * 512;

    static void register() {
        creates();
        formats();
        appends();
        flushes();
        leases();
        truncates();
        concats();
    }

    private static FSDataOutputStream create(Case c, String path, EnumSet<CreateFlag> flags) throws IOException {
        return c.dfs().create(c.p(path), mode(0644), flags, 4096, (short) 3, BLOCK, null);
    }

    private static void creates() {
        for (int length : new int[] {0, 1, 511, 512, 513, PACKET, 65_536, BLOCK - 1, BLOCK, BLOCK + 1,
                3 * BLOCK + 77}) {
            add("create/" + length + " bytes", c -> c.write("f", length).file("f"));
        }
        for (String path : List.of("new", "a/b/new", "file", "dir", "file/a/b")) {
            for (boolean overwrite : List.of(false, true)) {
                String suffix = path + (overwrite ? " with overwrite" : "");
                add("create/" + suffix, c ->
                        c.make("file", "dir/").change(() -> c.fs.create(c.p(path), overwrite).close()));
                add("createNonRecursive/" + suffix, c -> c.make("file", "dir/").change(() ->
                        c.fs.createNonRecursive(c.p(path), overwrite, 4096, (short) 3, BLOCK, null).close()));
            }
        }
        for (EnumSet<CreateFlag> flags : List.of(
                EnumSet.of(CREATE), EnumSet.of(OVERWRITE), EnumSet.of(CREATE, OVERWRITE), EnumSet.of(APPEND),
                EnumSet.of(CREATE, APPEND), EnumSet.of(CREATE, SYNC_BLOCK), EnumSet.of(CREATE, LAZY_PERSIST),
                EnumSet.of(CREATE, NEW_BLOCK), EnumSet.of(CREATE, NO_LOCAL_WRITE),
                EnumSet.of(CREATE, CreateFlag.IGNORE_CLIENT_LOCALITY),
                        EnumSet.of(CREATE, CreateFlag.SHOULD_REPLICATE))) {
            for (String path : List.of("new", "old")) {
                add("create/" + flags + " " + path, c -> {
                    c.write("old", 10).dfs();
                    var out = c.fc().create(c.p(path), flags);
                    finish(out, out.getPos(), 600);
                    return c.read(path);
                });
            }
        }
        add("create/is visible before close", c -> {
            c.keep(create(c, "f", EnumSet.of(CREATE)));
            return all(c.client().file("f"), c.dfs().isFileClosed(c.p("f")));
        });
        add("create/overwrite empties the file before close", c -> {
            c.write("f", 100).keep(create(c, "f", EnumSet.of(CREATE, OVERWRITE)));
            return c.client().file("f");
        });
        add("create/overwrite resets attributes", c -> {
            c.write("f", 100).own("f", "ann", "staff", 0600).fs.setXAttr(c.p("f"), "user.a", new byte[1]);
            return all(c.write("f", 7).read("f"), c.owner("f"), c.fs.listXAttrs(c.p("f")));
        });
        for (boolean same : List.of(true, false)) {
            String who = same ? " by its writer" : " by another client";
            add("create/open file" + who, c -> {
                var out = c.writer("f", 10);
                Case second = same ? c : c.client();
                return all(c.change(() -> second.fs.create(c.p("f"), false).close()),
                        c.attempt(() -> finish(out, 10, 5)), c.read("f"));
            });
            add("create/overwrite an open file" + who, c -> {
                var out = c.writer("f", 0);
                Case second = same ? c : c.client();
                return all(c.change(() -> finish(second.fs.create(c.p("f"), true), 0, 7)),
                        c.attempt(() -> finish(out, 0, 50)), c.read("f"));
            });
            add("append/open file" + who, c -> {
                var out = c.writer("f", 10);
                Case second = same ? c : c.client();
                return all(c.attempt(() -> second.fs.append(c.p("f")).close()),
                        c.attempt(() -> finish(out, 10, 5)), c.read("f"));
            });
        }
        add("create/as a lock among 8 clients", c -> {
            List<Callable<Boolean>> rivals = new ArrayList<>();
            for (int i = 0; i < 8; i++) {
                Case rival = c.client();
                rivals.add(() -> rival.attempt(() -> rival.fs.create(c.p("lock"), false).close()).equals("ok"));
            }
            return parallel(8, rivals).stream().filter(won -> won).count();
        });
        add("create/createNewFile", c -> all(c.fs.createNewFile(c.p("f")), c.fs.createNewFile(c.p("f"))));
        for (int bits : new int[] {0, 0400, 0777}) {
            add("create/mode " + Integer.toOctalString(bits), c -> {
                Case ann = c.own(".", "ann", "staff", 0750).as("ann");
                finish(ann.fs.create(c.p("d/f"), mode(bits), false, 4096, (short) 3, BLOCK, null), 0, 10);
                return all(c.owner("d"), c.owner("d/f"), c.read("d/f"));
            });
        }
        add("create/builder", c -> {
            finish(c.fs.createFile(c.p("d/f")).recursive().replication((short) 2).blockSize(2 * BLOCK).build(), 0, 10);
            finish(c.fs.appendFile(c.p("d/f")).build(), 10, 10);
            return all(c.read("d/f"), c.status("d/f").getReplication(), c.status("d/f").getBlockSize());
        });
        add("create/favored nodes", c -> {
            InetSocketAddress[] favored = {c.dfs().getDataNodeStats()[0].getResolvedAddress()};
            finish(c.dfs().create(c.p("f"), mode(0644), false, 4096, (short) 1, BLOCK, null, favored), 0, 10);
            return c.read("f");
        });
    }

    private static void formats() {
        for (int replication : new int[] {0, 1, 2, 5, 513}) {
            add("create/replication " + replication, c -> {
                finish(c.fs.create(c.p("f"), (short) replication), 0, 10);
                return all(c.status("f").getReplication(), c.read("f"));
            });
        }
        for (long size : new long[] {512, 65_536, BLOCK + 1, BLOCK + 512, 3 * BLOCK / 2, 2 * BLOCK, 1L << 30,
                1L << 32}) {
            add("create/block size " + size, c -> {
                int length = size < BLOCK ? 150_000 : 2 * BLOCK + 600;
                finish(c.fs.create(c.p("f"), false, 4096, (short) 3, size), 0, length);
                return all(c.status("f").getBlockSize(), c.file("f"));
            });
        }
        for (String setting : List.of(
                "dfs.checksum.type=CRC32", "dfs.checksum.type=NULL", "dfs.bytes-per-checksum=64",
                "dfs.bytes-per-checksum=4096", "dfs.bytes-per-checksum=131072", "dfs.client-write-packet-size=600",
                "dfs.client-write-packet-size=10000", "dfs.client-write-packet-size=4194304",
                "dfs.client.use.datanode.hostname=true")) {
            add("settings/" + setting.replace('=', ' '), c -> {
                Case other = c.client(setting);
                var out = other.writer("f", 1000);
                String flushed = c.read("f");
                finish(out, 1000, BLOCK);
                return all(flushed, other.append("f", 5000).read("f"), c.file("f"));
            });
        }
    }

    private static void appends() {
        int[][] sizes = {
            {0, 0}, {0, 10}, {10, 0}, {10, 1}, {100, 412}, {100, 5000}, {512, 512}, {65_536, 10}, {70_001, 200_000},
            {BLOCK - 1, 1}, {BLOCK - 100, 200}, {BLOCK, 0}, {BLOCK, 10}, {BLOCK + 10, 2 * BLOCK}
        };
        for (int[] size : sizes) {
            add("append/" + size[1] + " to " + size[0], c -> c.write("f", size[0]).append("f", size[1]).file("f"));
        }
        add("append/ten times", c -> {
            c.make("f");
            for (int i = 0; i < 10; i++) {
                (i % 2 == 0 ? c : c.client()).append("f", i * 131);
            }
            return c.file("f");
        });
        add("append/directory", c -> c.make("d/").attempt(() -> c.fs.append(c.p("d")).close()));
        add("append/keeps the inode and attributes", c -> {
            finish(c.fs.create(c.p("f"), (short) 2), 0, 10);
            c.own("f", "ann", "staff", 0640).fs.setXAttr(c.p("f"), "user.a", new byte[1]);
            return all(c.change(() -> c.append("f", 10).read("f")), c.owner("f"), c.status("f").getReplication(),
                    c.fs.getXAttrs(c.p("f")));
        });
        add("append/old content is readable meanwhile", c -> {
            var out = c.keep(c.write("f", 1000).dfs().append(c.p("f")));
            return all(out.getPos(), c.client().read("f"), c.dfs().isFileClosed(c.p("f")));
        });
        add("append/with a reader that opened earlier", c -> {
            var in = c.write("f", 1000).keep(c.dfs().open(c.p("f")));
            c.append("f", 1000);
            return compare(0, in.readNBytes(1000));
        });
        for (int length : new int[] {0, 100, BLOCK}) {
            add("append/NEW_BLOCK to " + length, c -> {
                c.write("f", length);
                String result = c.attempt(() ->
                        finish(c.dfs().append(c.p("f"), EnumSet.of(APPEND, NEW_BLOCK), 4096, null), length, 10));
                return all(result, c.file("f"));
            });
        }
    }

    private static void flushes() {
        for (int length : new int[] {0, 1, 512, PACKET, 2 * PACKET, 65_536, BLOCK, BLOCK + 1, BLOCK + PACKET}) {
            add("hflush/" + length + " bytes", c -> {
                var out = c.writer("f", length);
                String flushed = c.read("f");
                finish(out, length, 10);
                return all(flushed, c.file("f"));
            });
        }
        int[] steps = {1, 0, 510, 1, 1, PACKET - 1, 70_000, BLOCK - 135_024, 0, 1, 700};
        for (String call : List.of("hflush", "hsync")) {
            for (boolean append : List.of(false, true)) {
                add(call + "/in steps" + (append ? " of an append" : ""), c -> {
                    var out = append ? c.keep(c.write("f", 300).dfs().append(c.p("f"))) : c.writer("f", 0);
                    List<String> seen = new ArrayList<>();
                    for (int step : steps) {
                        out.write(bytes(out.getPos(), step));
                        if (call.equals("hsync")) {
                            out.hsync();
                        } else {
                            out.hflush();
                        }
                        seen.add(c.read("f").replace(" bytes", ""));
                    }
                    out.close();
                    return all(seen, c.file("f"));
                });
            }
        }
        add("hflush/visible length", c -> {
            var out = c.writer("f", 100);
            out.write(bytes(100, 100));
            out.hflush();
            return ((HdfsDataInputStream) c.reader("f")).getVisibleLength();
        });
        add("hflush/pipeline length", c -> ((HdfsDataOutputStream) c.writer("f", 100)).getCurrentBlockReplication());
        add("hflush/from four threads", c -> {
            var out = c.writer("f", 0);
            Callable<Void> work = () -> {
                for (int i = 0; i < 25; i++) {
                    synchronized (out) {
                        out.write(bytes(out.getPos(), 12_345));
                    }
                    out.hflush();
                }
                return null;
            };
            parallel(4, List.of(work, work, work, work));
            return c.read("f");
        });
        add("hsync/UPDATE_LENGTH", c -> {
            var out = (HdfsDataOutputStream) c.writer("f", 100);
            out.write(bytes(100, 100));
            out.hsync(EnumSet.of(SyncFlag.UPDATE_LENGTH));
            return c.file("f");
        });
        for (int length : new int[] {100, BLOCK}) {
            add("hsync/END_BLOCK at " + length, c -> {
                var out = (HdfsDataOutputStream) c.writer("f", length);
                return all(c.attempt(() -> {
                    out.hsync(EnumSet.of(SyncFlag.END_BLOCK));
                    finish(out, length, 10);
                }), c.read("f"));
            });
        }
    }

    private static void leases() {
        add("lease/closed file", c -> all(c.make("f").dfs().recoverLease(c.p("f")), c.dfs().isFileClosed(c.p("f"))));
        add("lease/directory", c -> all(
                c.attempt(() -> c.dfs().recoverLease(c.directory)),
                        c.attempt(() -> c.dfs().isFileClosed(c.directory))));
        for (int length : new int[] {0, 700, BLOCK, BLOCK + 700}) {
            add("lease/recover " + length + " flushed bytes", c -> {
                var out = c.client().writer("f", length);
                boolean closed = c.dfs().isFileClosed(c.p("f"));
                recover(c, "f");
                String recovered = c.file("f");
                boolean fenced = !c.attempt(() -> finish(out, length, 10)).equals("ok");
                return all(closed, recovered, fenced, c.append("f", 10).read("f"));
            });
        }
        add("lease/recover an append without data", c -> {
            c.write("f", 700).keep(c.client().dfs().append(c.p("f")));
            recover(c, "f");
            return c.append("f", 10).file("f");
        });
        add("lease/recover a file of the same client", c -> {
            c.writer("f", 700);
            recover(c, "f");
            return c.append("f", 10).file("f");
        });
        add("lease/recovery leaves the writer's other files open", c -> {
            Case writer = c.client();
            writer.writer("f", 10);
            var out = writer.writer("g", 10);
            recover(c, "f");
            return all(c.dfs().isFileClosed(c.p("g")), c.attempt(() -> finish(out, 10, 10)), c.read("g"));
        });
        add("lease/closing the client closes its files", c -> {
            Case writer = c.client();
            writer.writer("f", 10).write(bytes(10, 10));
            writer.fs.close();
            return all(c.dfs().isFileClosed(c.p("f")), c.file("f"));
        });
    }

    private static void recover(Case c, String path) throws Exception {
        c.dfs().recoverLease(c.p(path));
        await(() -> c.dfs().isFileClosed(c.p(path)));
    }

    private static void truncates() {
        int[][] sizes = {
            {0, 0}, {1000, 0}, {1000, 1000}, {1000, 300}, {1000, 1001}, {1000, -1},
            {2 * BLOCK + 5, BLOCK}, {2 * BLOCK + 5, BLOCK + 70_000}
        };
        for (int[] size : sizes) {
            add("truncate/" + size[0] + " to " + size[1], c -> {
                c.write("f", size[0]);
                String change = c.change(() -> truncate(c, "f", size[1]));
                return all(change, c.file("f"));
            });
        }
        add("truncate/result at a block boundary", c -> c.write("f", BLOCK + 5).fs.truncate(c.p("f"), BLOCK));
        add("truncate/result inside a block", c -> c.write("f", 100).fs.truncate(c.p("f"), 5));
        add("truncate/then append", c -> {
            truncate(c.write("f", 1000), "f", 300);
            return c.append("f", 1000).file("f");
        });
        add("truncate/keeps attributes", c -> {
            c.write("f", 1000).own("f", "ann", "staff", 0640).fs.setXAttr(c.p("f"), "user.a", new byte[1]);
            truncate(c, "f", 300);
            return all(c.owner("f"), c.fs.getXAttrs(c.p("f")), c.status("f").getBlockSize());
        });
        add("truncate/directory", c -> c.fs.truncate(c.directory, 0));
        add("truncate/open file", c -> {
            c.client().writer("f", 100);
            return c.fs.truncate(c.p("f"), 0);
        });
    }

    /** Truncates, and waits until the file is closed. WebHDFS has no isFileClosed, so an empty append checks that. */
    static void truncate(Case c, String path, long length) throws Exception {
        if (!c.fs.truncate(c.p(path), length)) {
            // Each attempt restarts HDFS's recovery, which needs a heartbeat of 3 s.
            do {
                Thread.sleep(4000);
            } while (!c.attempt(() -> c.fs.append(c.p(path)).close()).equals("ok"));
        }
    }

    private static void concats() {
        int[][] sizes = {{BLOCK, BLOCK, 10}, {10, 20, 30}, {BLOCK + 5, BLOCK}, {0, 10}, {10, 0}};
        for (int[] size : sizes) {
            add("concat/" + Arrays.toString(size), c -> {
                Path[] sources = new Path[size.length - 1];
                long offset = size[0];
                for (int i = 1; i < size.length; offset += size[i++]) {
                    sources[i - 1] = c.p("s" + i);
                    finish(c.fs.create(sources[i - 1]), offset, size[i]);
                }
                return all(c.write("f", size[0]).change(() -> c.fs.concat(c.p("f"), sources)),
                        c.append("f", 9).read("f"));
            });
        }
        for (String paths : List.of("f", "f f", "f g g", "f missing", "f g missing", "missing g", "f d", "d g",
                "f d/x")) {
            add("concat/" + paths, c -> {
                Path[] all = Arrays.stream(paths.split(" ")).map(c::p).toArray(Path[]::new);
                c.write("f", 10).write("g", 10).write("d/x", 10);
                return all(c.change(() -> c.fs.concat(all[0], Arrays.copyOfRange(all, 1, all.length))), c.read("f"));
            });
        }
        for (String open : List.of("f", "g")) {
            add("concat/open " + (open.equals("f") ? "target" : "source"), c -> {
                c.write("f", 10).write("g", 10).writer(open, 10);
                return c.change(() -> c.fs.concat(c.p("f"), new Path[] {c.p("g")}));
            });
        }
        add("concat/keeps attributes", c -> {
            c.write("f", 10).write("g", 10).own("f", "ann", "staff", 0640).fs.setXAttr(c.p("f"), "user.a", new byte[1]);
            c.fs.concat(c.p("f"), new Path[] {c.p("g")});
            return all(c.owner("f"), c.fs.getXAttrs(c.p("f")), c.status("f").getLen());
        });
    }
}
