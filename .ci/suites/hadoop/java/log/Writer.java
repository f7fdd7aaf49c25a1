package log;

import static support.Checks.requireThrows;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.Random;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import support.Checks;

/** For each seed on its input, writes a log until that fails, and prints each acknowledged length. Argument: MASTERS. */
public final class Writer {
  static final String ACKNOWLEDGED = "acknowledged ";
  static final String FAILED = "failed";
  static final URI ROOT = URI.create("cairn://logs/");
  /** The smallest, so that some logs have several chunks. */
  private static final int BLOCK_BYTES = 1 << 20;

  private Writer() {}

  static Path pathOf(long seed) {
    return new Path(ROOT + Long.toHexString(seed));
  }

  /** Depends on the offset, so that a lost, repeated or moved record is noticed. */
  static byte byteAt(long seed, long offset) {
    return (byte) Long.hashCode((seed + offset) * 0x9E3779B97F4A7C15L);
  }

  public static void main(String[] arguments) throws IOException {
    FileSystem fs = FileSystem.get(ROOT, Checks.configuration(arguments[0]));
    BufferedReader seeds = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String line = seeds.readLine(); line != null; line = seeds.readLine()) {
      long seed = Long.parseLong(line);
      FSDataOutputStream log = fs.create(pathOf(seed), false, 4096, fs.getDefaultReplication(pathOf(seed)), BLOCK_BYTES);
      System.out.println(ACKNOWLEDGED + 0);
      requireThrows(IOException.class, "the old writer", () -> writeForever(log, seed));
      requireThrows(IOException.class, "a later write", () -> log.write(0));
      requireThrows(IOException.class, "a later hsync", log::hsync);
      requireThrows(IOException.class, "close", log::close);
      System.out.println(FAILED);
    }
  }

  private static void writeForever(FSDataOutputStream log, long seed) throws IOException {
    Random random = new Random(seed);
    while (true) {
      byte[] record = new byte[1 + random.nextInt(random.nextInt(25) == 0 ? BLOCK_BYTES : 3000)];
      long start = log.getPos();
      for (int i = 0; i < record.length; i++) {
        record[i] = byteAt(seed, start + i);
      }
      log.write(record);
      if (random.nextBoolean()) {
        log.hflush();
      } else {
        log.hsync();
      }
      System.out.println(ACKNOWLEDGED + log.getPos());
    }
  }
}
