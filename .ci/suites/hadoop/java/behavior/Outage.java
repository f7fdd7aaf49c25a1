package behavior;

import static support.Checks.require;
import static support.Checks.requireThrows;

import cairn.hadoop.CairnFileSystem;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.net.URI;
import java.util.ArrayList;
import java.util.EnumSet;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;
import support.Checks;
import support.Checks.Call;

/** Freezes the cluster, and then kills it. Arguments: MASTER PID_OF_CLUSTER. */
public final class Outage {
  private static final URI ROOT = URI.create("cairn://outage/");
  private static final Path FILE = new Path("/file");
  private static final Path OTHER = new Path("/other");
  private static final long INTERRUPT_NANOS = TimeUnit.MILLISECONDS.toNanos(300);
  private static final int MAX_ATTEMPTS = 100;

  private Outage() {}

  public static void main(String[] arguments) throws Exception {
    long cluster = Long.parseLong(arguments[1]);
    Configuration patient = Checks.configuration(arguments[0]);
    patient.set("fs.cairn.timeout", "10m");
    Configuration hasty = new Configuration(patient);
    hasty.set("fs.cairn.timeout", "2s");
    FileSystem fs = FileSystem.newInstance(ROOT, patient);
    try (FSDataOutputStream output = fs.create(FILE)) {
      output.write(new byte[100_000]);
    }
    FSDataInputStream reader = fs.open(FILE);
    FSDataOutputStream writer = fs.create(new Path("/log"));
    writer.write(1);
    CairnFileSystem hastyFs = (CairnFileSystem) FileSystem.newInstance(ROOT, hasty);
    Map<String, Call> calls = calls(hastyFs, FileContext.getFileContext(ROOT, hasty));
    Map<String, Call> streamCalls = streamCalls(hastyFs);

    Checks.signal("STOP", cluster);
    requireOutage(calls);
    requireOutage(streamCalls);
    interrupt("read", () -> reader.read(50_000, new byte[10], 0, 10));
    interrupt("hsync", writer::hsync);
    requireThrows(InterruptedIOException.class, "close after an interrupted hsync", writer::close);
    // A busy machine delays some attempts, but a slow connector delays all.
    int attempts = 1;
    while (interrupt("exists", () -> fs.exists(FILE)) > INTERRUPT_NANOS) {
      require(attempts++ < MAX_ATTEMPTS, "no interruption takes effect within 300 ms");
    }

    Checks.signal("CONT", cluster);
    require(fs.exists(FILE) && reader.read(50_000, new byte[10], 0, 10) == 10, "an interruption has broken the client");
    Checks.signal("KILL", cluster);
    requireOutage(calls);
  }

  private static Map<String, Call> calls(CairnFileSystem fs, FileContext context) {
    Map<String, Call> calls = new TreeMap<>();
    calls.put("exists", () -> fs.exists(FILE));
    calls.put("getFileStatus", () -> fs.getFileStatus(FILE));
    calls.put("getFileLinkStatus", () -> fs.getFileLinkStatus(FILE));
    calls.put("listStatus", () -> fs.listStatus(FILE.getParent()));
    calls.put("listFiles", () -> fs.listFiles(FILE.getParent(), true).hasNext());
    calls.put("globStatus", () -> fs.globStatus(new Path("/*/a")));
    calls.put("globStatus of a name", () -> fs.globStatus(FILE));
    calls.put("getFileBlockLocations", () -> fs.getFileBlockLocations(FILE, 0, 1));
    calls.put("getFileChecksum", () -> fs.getFileChecksum(FILE));
    calls.put("getContentSummary", () -> fs.getContentSummary(FILE.getParent()));
    calls.put("getStatus", fs::getStatus);
    calls.put("open", () -> fs.open(FILE));
    calls.put("create", () -> fs.create(OTHER));
    calls.put("createNewFile", () -> fs.createNewFile(OTHER));
    calls.put("append", () -> fs.append(OTHER));
    calls.put("mkdirs", () -> fs.mkdirs(OTHER));
    calls.put("rename", () -> fs.rename(OTHER, FILE));
    calls.put("rename to itself", () -> fs.rename(FILE, FILE));
    calls.put("delete", () -> fs.delete(OTHER, true));
    calls.put("truncate", () -> fs.truncate(FILE, 0));
    calls.put("concat", () -> fs.concat(FILE, new Path[] {OTHER}));
    calls.put("recoverLease", () -> fs.recoverLease(FILE));
    calls.put("isFileClosed", () -> fs.isFileClosed(FILE));
    calls.put("setReplication", () -> fs.setReplication(FILE, (short) 2));
    calls.put("setPermission", () -> fs.setPermission(FILE, FsPermission.getDefault()));
    calls.put("setOwner", () -> fs.setOwner(FILE, "ann", null));
    calls.put("setTimes", () -> fs.setTimes(FILE, 1, 1));
    calls.put("setQuota", () -> fs.setQuota(OTHER, 1, 1));
    calls.put("access", () -> fs.access(FILE, FsAction.READ));
    calls.put("getAclStatus", () -> fs.getAclStatus(FILE));
    calls.put("removeAcl", () -> fs.removeAcl(FILE));
    calls.put("getXAttr", () -> fs.getXAttr(FILE, "user.a"));
    calls.put("removeXAttr", () -> fs.removeXAttr(FILE, "user.a"));
    calls.put("createSnapshot", () -> fs.createSnapshot(OTHER));
    calls.put("FileContext.exists", () -> context.util().exists(FILE));
    calls.put("FileContext.create", () -> context.create(OTHER, EnumSet.of(CreateFlag.CREATE)));
    calls.put("FileContext.mkdir", () -> context.mkdir(OTHER, null, false));
    calls.put("FileContext.rename", () -> context.rename(FILE, OTHER, Options.Rename.OVERWRITE));
    calls.put("FileContext.delete", () -> context.delete(OTHER, true));
    return calls;
  }

  /** Opens streams while the cluster runs. On a busy machine, the short timeout can strike even then. */
  private static Map<String, Call> streamCalls(FileSystem fs) throws IOException {
    for (int attempt = 1; ; attempt++) {
      try {
        FSDataInputStream reader = fs.open(FILE);
        FSDataOutputStream flushed = fs.create(new Path("/flushed"));
        FSDataOutputStream closed = fs.create(new Path("/closed"));
        flushed.write(1);
        closed.write(1);
        return Map.of("read", reader::read, "close", closed::close, "hflush and close", () -> {
          requireThrows(IOException.class, "hflush", flushed::hflush);
          flushed.close();
        });
      } catch (IOException error) {
        if (attempt == MAX_ATTEMPTS) {
          throw error;
        }
      }
    }
  }

  /** The calls wait for their timeouts together. */
  private static void requireOutage(Map<String, Call> calls) throws Exception {
    List<FutureTask<Exception>> tasks = new ArrayList<>();
    calls.forEach((name, call) -> tasks.add(new FutureTask<>(() -> requireThrows(IOException.class, name, call))));
    tasks.forEach(Outage::start);
    for (FutureTask<Exception> task : tasks) {
      String message = task.get().getMessage();
      require(!message.contains(" --") && !message.contains("`--"), "a message names a flag of the CLI: " + message);
    }
  }

  /** Returns how long the call has taken to notice. */
  private static long interrupt(String name, Call call) throws Exception {
    FutureTask<Long> task = new FutureTask<>(() -> {
      requireThrows(InterruptedIOException.class, name, call);
      require(Thread.currentThread().isInterrupted(), name + " has cleared the thread's flag");
      return System.nanoTime();
    });
    Thread thread = start(task);
    while (!task.isDone() && !isInNativeLibrary(thread)) {
      Thread.sleep(1);
    }
    long start = System.nanoTime();
    thread.interrupt();
    return task.get() - start;
  }

  private static boolean isInNativeLibrary(Thread thread) {
    StackTraceElement[] stack = thread.getStackTrace();
    return stack.length > 0 && stack[0].getClassName().equals("cairn.hadoop.Native");
  }

  private static Thread start(Runnable task) {
    Thread thread = new Thread(task);
    thread.setDaemon(true);
    thread.start();
    return thread;
  }
}
