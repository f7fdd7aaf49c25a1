package log;

import static support.Checks.require;
import static support.Checks.requireEqual;
import static support.Checks.requireThrows;

import cairn.hadoop.CairnFileSystem;
import java.io.IOException;
import java.io.InputStream;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.TimeUnit;
import log.WriterProcess.Event;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.ipc.RemoteException;
import support.Checks;

/** Takes logs away from their writers. Arguments: MASTERS SEED RECOVERIES. */
public final class Recovery {
  /** The other faults are SIGSTOP, after which the JVM is used again. */
  private static final int KILL_INTERVAL = 20;

  private final String masters;
  private final Random random;
  private final CairnFileSystem fs;
  /** The final length of each log, by its seed. */
  private final Map<Long, Long> lengths = new LinkedHashMap<>();
  private long acknowledgedBytes;

  private Recovery(String masters, long seed) throws IOException {
    this.masters = masters;
    random = new Random(seed);
    fs = (CairnFileSystem) FileSystem.get(Writer.ROOT, Checks.configuration(masters));
  }

  public static void main(String[] arguments) throws Exception {
    new Recovery(arguments[0], Long.parseLong(arguments[1])).run(Integer.parseInt(arguments[2]));
  }

  private void run(int recoveries) throws Exception {
    // This lease is older than the one that expires, but its idle writer is alive.
    FSDataOutputStream idle = fs.create(new Path("/idle"));
    idle.write(1);
    idle.hsync();
    WriterProcess abandoned = new WriterProcess(masters);
    long abandonedSeed = random.nextLong();
    abandoned.begin(abandonedSeed, 5);
    abandoned.signal("STOP");

    WriterProcess writer = null;
    for (int number = 1; number <= recoveries; number++) {
      writer = writer == null ? new WriterProcess(masters) : writer;
      if (number % KILL_INTERVAL == 0) {
        kill(writer);
        writer = null;
      } else {
        stop(writer);
      }
    }

    awaitExpiry(abandoned, abandonedSeed);
    idle.write(2);
    idle.close();
    requireEqual(2L, fs.getFileStatus(new Path("/idle")).getLen(), "the length of the idle writer's file");
    for (Map.Entry<Long, Long> log : lengths.entrySet()) {
      requireEqual(log.getValue(), verify(log.getKey()), "the length of a log at the end");
    }
    int kills = recoveries / KILL_INTERVAL;
    System.out.printf("%d stops, %d kills and 1 expiry kept all %d acknowledged bytes%n", recoveries - kills, kills, acknowledgedBytes);
  }

  private void kill(WriterProcess writer) throws Exception {
    long seed = begin(writer);
    writer.signal("KILL");
    acknowledgedBytes += writer.awaitEnd(Event.EXITED, recover(seed));
  }

  private void stop(WriterProcess writer) throws Exception {
    long seed = begin(writer);
    writer.signal("STOP");
    long length = recover(seed);
    // The old writer must also fail while a successor has the file.
    try (FSDataOutputStream successor = random.nextInt(3) == 0 ? fs.append(Writer.pathOf(seed)) : null) {
      if (successor != null) {
        requireEqual(length, successor.getPos(), "the position of the successor");
        successor.write(Writer.byteAt(seed, length));
        successor.hsync();
        lengths.put(seed, length + 1);
      }
      resume(writer, length);
    }
    requireEqual(lengths.get(seed), verify(seed), "the length after the old writer has continued");
  }

  private long begin(WriterProcess writer) throws IOException {
    long seed = random.nextLong();
    writer.begin(seed, random.nextInt(12));
    Path log = Writer.pathOf(seed);
    require(!fs.isFileClosed(log), log + " is closed although it has a writer");
    requireThrows(RemoteException.class, "a second writer", () -> fs.append(log));
    return seed;
  }

  private void resume(WriterProcess writer, long length) throws Exception {
    writer.signal("CONT");
    acknowledgedBytes += writer.awaitEnd(Event.FAILED, length);
  }

  private long recover(long seed) throws IOException {
    Path log = Writer.pathOf(seed);
    require(fs.recoverLease(log) && fs.isFileClosed(log), log + " is open after its recovery");
    lengths.put(seed, verify(seed));
    return lengths.get(seed);
  }

  private void awaitExpiry(WriterProcess writer, long seed) throws Exception {
    long deadline = System.nanoTime() + TimeUnit.MINUTES.toNanos(5);
    while (!fs.isFileClosed(Writer.pathOf(seed))) {
      require(System.nanoTime() < deadline, "the lease of a stopped writer does not expire");
      Thread.sleep(200);
    }
    lengths.put(seed, verify(seed));
    resume(writer, lengths.get(seed));
  }

  /** Checks a log's contents and returns its length. */
  private long verify(long seed) throws IOException {
    Path log = Writer.pathOf(seed);
    byte[] bytes;
    try (InputStream input = fs.open(log)) {
      bytes = input.readAllBytes();
    }
    for (int offset = 0; offset < bytes.length; offset++) {
      if (bytes[offset] != Writer.byteAt(seed, offset)) {
        throw new AssertionError(log + " has a wrong byte at " + offset);
      }
    }
    requireEqual((long) bytes.length, fs.getFileStatus(log).getLen(), "the length in the status of " + log);
    return bytes.length;
  }
}
