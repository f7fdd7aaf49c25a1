package comparison;

import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;

/** Compares Cairn with HDFS in independent rounds. Arguments: HDFS_URL MASTERS SEED OPERATIONS [ROUND...]. */
public final class Comparison {
  private static final int OPERATIONS_PER_ROUND = 200;
  /** HDFS waits for a heartbeat in each lease recovery and truncation, so rounds overlap. */
  private static final int THREADS = 10;

  private Comparison() {}

  public static void main(String[] arguments) throws Exception {
    Configuration conf = configuration(arguments[1]);
    String directory = "/comparison-" + System.currentTimeMillis();
    Path hdfs = new Path(arguments[0] + directory);
    Path cairn = new Path("cairn:/" + directory);
    Random seeds = new Random(Long.parseLong(arguments[2]));
    int operations = Integer.parseInt(arguments[3]);
    List<String> selected = List.of(arguments).subList(4, arguments.length);
    Tally tally = new Tally();
    ExecutorService pool = Executors.newFixedThreadPool(THREADS);
    List<Future<?>> rounds = new ArrayList<>();
    for (int first = 0; first < operations; first += OPERATIONS_PER_ROUND) {
      String name = "round-" + first / OPERATIONS_PER_ROUND;
      Random random = new Random(seeds.nextLong());
      if (!selected.isEmpty() && !selected.contains(name)) {
        continue;
      }
      int count = Math.min(OPERATIONS_PER_ROUND, operations - first);
      rounds.add(pool.submit(() -> {
        boolean restrictsAccess = random.nextBoolean();
        Configuration own = new Configuration(conf);
        own.set(FsPermission.UMASK_LABEL, restrictsAccess ? List.of("022", "002", "027").get(random.nextInt(3)) : "000");
        try (Side reference = new Side(new Path(hdfs, name), own); Side subject = new Side(new Path(cairn, name), own)) {
          Choices choose = new Choices(random, new State(reference), restrictsAccess);
          new Round(name, reference, subject, choose, tally).run(count);
        }
        return null;
      }));
    }
    pool.shutdown();
    for (Future<?> round : rounds) {
      round.get();
    }
    boolean hasPassed = tally.print();
    if (hasPassed) {
      try (FileSystem fs = Side.as(Side.SUPERUSER, () -> FileSystem.newInstance(hdfs.toUri(), conf))) {
        for (FileStatus round : fs.listStatus(hdfs)) {
          for (FileStatus snapshot : fs.listStatus(new Path(round.getPath(), ".snapshot"))) {
            fs.deleteSnapshot(round.getPath(), snapshot.getPath().getName());
          }
        }
        fs.delete(hdfs, true);
      }
    }
    System.exit(hasPassed ? 0 : 1);
  }

  private static Configuration configuration(String masters) {
    Configuration conf = new Configuration();
    conf.addResource("hdfs-site.xml");
    conf.set("fs.cairn.masters", masters);
    conf.set("fs.cairn.impl", "cairn.hadoop.CairnLeaseFileSystem");
    conf.set("fs.AbstractFileSystem.cairn.impl", "cairn.hadoop.CairnFs");
    conf.set("dfs.blocksize", "1m");
    conf.set("fs.cairn.block.size", "1m");
    conf.setBoolean("fs.cairn.checksum", true);
    conf.set("dfs.checksum.type", "CRC32");
    conf.set("dfs.checksum.combine.mode", "COMPOSITE_CRC");
    conf.setBoolean("fs.automatic.close", false);
    // By default, `close` sleeps for 400 ms whenever it is ahead of the DataNodes' reports.
    conf.setInt("dfs.client.block.write.locateFollowingBlock.initial.delay.ms", 5);
    conf.setInt("dfs.client.block.write.locateFollowingBlock.retries", 14);
    return conf;
  }
}
