package distcp;

import java.io.IOException;
import java.io.OutputStream;
import java.util.Random;
import java.util.UUID;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.mapreduce.Job;
import org.apache.hadoop.tools.DistCp;
import org.apache.hadoop.tools.OptionsParser;

/** Moves a tree from HDFS to Cairn as the guide describes: {@code Migration HDFS_URL SCRATCH_DIRECTORY SEED}. */
public final class Migration {
  private static final int MIB = 1 << 20;
  private static final int SMALL_FILES = 20;

  private final Configuration conf = new Configuration();
  private final Path target = new Path("cairn://lake/warehouse");
  private final Path source;
  private final FileSystem hdfs;
  private final Random random;

  private Migration(String hdfsUrl, String scratch, long seed) throws IOException {
    // MapReduce runs in this JVM.
    conf.set("hadoop.tmp.dir", scratch);
    conf.set("mapreduce.jobtracker.staging.root.dir", scratch + "/staging");
    conf.setInt("mapreduce.client.completion.pollinterval", 100);
    source = new Path(hdfsUrl + "/distcp-" + UUID.randomUUID());
    hdfs = source.getFileSystem(conf);
    random = new Random(seed);
  }

  public static void main(String[] arguments) throws Exception {
    new Migration(arguments[0], arguments[1], Long.parseLong(arguments[2])).run();
  }

  private void run() throws Exception {
    int files = createTree();
    copy("the first copy", "-update", files);
    copy("an update without changes", "-update", 0);
    write("large", 2 * MIB + 1);
    write("day=2/new", 100);
    hdfs.delete(in("day=1/part-0"), false);
    hdfs.setPermission(in("day=1/part-1"), new FsPermission("600"));
    copy("an update", "-update", 2);
    write("day=2/new", 100);
    copy("an overwrite", "-overwrite", files);
    hdfs.delete(source, true);
  }

  /** Returns the number of files. */
  private int createTree() throws IOException {
    for (int number = 0; number < SMALL_FILES; number++) {
      write("day=1/part-" + number, random.nextInt(50_000));
    }
    write("large", 5 * MIB + 17);
    write("exactly one block", MIB);
    write("empty", 0);
    write("private/größe 100%", 1000);
    hdfs.mkdirs(in("nothing/inside"));
    hdfs.setOwner(in("private"), "ann", "staff");
    hdfs.setPermission(in("private"), new FsPermission("750"));
    hdfs.setPermission(in("nothing"), new FsPermission("1777"));
    hdfs.setOwner(in("large"), "bob", "analysts");
    hdfs.setTimes(in("empty"), 1_000_000_000_123L, -1);
    hdfs.modifyAclEntries(in("private"), AclEntry.parseAclSpec("user:bob:r-x,default:group:analysts:r-x", true));
    hdfs.modifyAclEntries(in("exactly one block"), AclEntry.parseAclSpec("group:staff:rw-", true));
    hdfs.setXAttr(in("large"), "user.origin", new byte[] {0, 1, -1});
    hdfs.setXAttr(in("day=1"), "user.state", new byte[] {42});
    return SMALL_FILES + 4;
  }

  private Path in(String name) {
    return new Path(source, name);
  }

  private void write(String name, int length) throws IOException {
    byte[] bytes = new byte[length];
    random.nextBytes(bytes);
    try (OutputStream output = hdfs.create(in(name), true, 4096, (short) 3, MIB)) {
      output.write(bytes);
    }
  }

  private void copy(String what, String mode, int expectedCopies) throws Exception {
    String[] arguments = {mode, "-delete", "-pbugpaxt", source.toString(), target.toString()};
    Job job = new DistCp(conf, OptionsParser.parse(arguments)).execute();
    long copies = job.getCounters().findCounter("org.apache.hadoop.tools.mapred.CopyMapper$Counter", "COPY").getValue();
    if (copies != expectedCopies) {
      throw new AssertionError(what + " copied " + copies + " files instead of " + expectedCopies);
    }
    Tree original = new Tree(hdfs, source);
    original.requireSame(new Tree(target.getFileSystem(conf), target));
    System.out.println(what + " copied " + copies + " files, and all " + original.size() + " entries match");
  }
}
