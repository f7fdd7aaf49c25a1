package comparison;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ExecutionException;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.ContentSummary;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileRange;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.LeaseRecoverable;
import org.apache.hadoop.fs.QuotaUsage;

/** Operations that change nothing. */
final class Reads {
  static final String[] LISTINGS =
      {"listStatus", "listStatusIterator", "FileContext.listStatus", "listLocatedStatus", "listFiles", "globStatus"};
  private static final int IN_SNAPSHOT_PERCENT = 25;
  private static final List<String> PATTERNS = List.of("*", "*/*", "{a,b}", "[a-c]/*", "?", "*.txt", "*/a", "k=*/{c,d.txt}", "a", "[^a]*");

  private enum Call {
    BYTE,
    ARRAY,
    BUFFER,
    SEEK,
    SKIP,
    AVAILABLE,
    UNBUFFER,
    ARRAY_AT,
    BUFFER_AT,
    FULLY_AT,
    VECTORED,
    CLOSE
  }

  private record Read(Call call, long offset, int count, boolean isDirect) {
    ByteBuffer allocate(int size) {
      return isDirect ? ByteBuffer.allocateDirect(size) : ByteBuffer.allocate(size);
    }

    @Override
    public String toString() {
      return call + "(" + offset + ", " + count + ")";
    }
  }

  private final Choices choose;
  private final State state;

  Reads(Choices choose) {
    this.choose = choose;
    state = choose.state;
  }

  Operation read() {
    String name = choose.orInSnapshot(choose.file(), IN_SNAPSHOT_PERCENT);
    List<Read> script = new ArrayList<>();
    for (int left = 6; left > 0; left--) {
      Call call = choose.oneOf(List.of(Call.values()));
      int count = choose.percent(8) ? 0 : 1 + choose.random.nextInt(choose.oneOf(List.of(20, 20, 1000, 200_000)));
      // HDFS has no vectored reads of its own, so Hadoop's default does not know that the stream is closed.
      boolean isClosed = script.stream().anyMatch(read -> read.call == Call.CLOSE);
      if (call == Call.CLOSE ? choose.percent(20) : !(isClosed && call == Call.VECTORED)) {
        script.add(new Read(call, choose.offsetIn(name), count, choose.percent(50)));
      }
    }
    return Operation.of(state.isOpen(name) ? "read open file" : "read", name, script, client -> {
      List<String> lines = new ArrayList<>();
      try (FSDataInputStream input = client.fs().open(client.path(name))) {
        for (Read read : script) {
          try {
            lines.add(read + ": " + perform(read, input) + ", then at " + input.getPos());
          } catch (IOException | ExecutionException | IllegalArgumentException error) {
            lines.add(read + ": " + Operation.classOf(error));
          }
        }
      }
      return String.join("\n", lines);
    });
  }

  private static Object perform(Read read, FSDataInputStream input) throws IOException, ExecutionException, InterruptedException {
    byte[] array = new byte[read.count];
    ByteBuffer buffer = read.allocate(read.count);
    switch (read.call) {
      case BYTE:
        return input.read();
      case ARRAY:
        return Views.digest(array, input.readNBytes(array, 0, array.length));
      case BUFFER:
        // A sequential read may be short.
        int count;
        do {
          count = input.read(buffer);
        } while (count > 0 && buffer.hasRemaining());
        return (count < 0 ? "end after " : "") + digest(buffer.flip());
      case SEEK:
        input.seek(read.offset);
        return "done";
      case SKIP:
        return input.skip(read.offset);
      case AVAILABLE:
        return input.available();
      case UNBUFFER:
        input.unbuffer();
        return "done";
      case ARRAY_AT:
        return Views.digest(array, input.read(read.offset, array, 0, array.length));
      case BUFFER_AT:
        return input.read(read.offset, buffer) + " " + digest(buffer.flip());
      case FULLY_AT:
        input.readFully(read.offset, array);
        return Views.digest(array, array.length);
      case VECTORED:
        FileRange first = FileRange.createFileRange(read.offset / 2, (int) Math.min(read.count, Math.abs(read.offset) / 2));
        FileRange second = FileRange.createFileRange(read.offset, read.count);
        input.readVectored(List.of(second, first), read::allocate);
        return digest(first.getData().get()) + " " + digest(second.getData().get());
      default:
        input.close();
        return "done";
    }
  }

  private static String digest(ByteBuffer buffer) {
    byte[] bytes = new byte[buffer.remaining()];
    buffer.get(bytes);
    return Views.digest(bytes, bytes.length);
  }

  Operation locate() {
    String name = choose.orInSnapshot(choose.file(), IN_SNAPSHOT_PERCENT);
    long start = choose.percent(40) ? 0 : choose.offsetIn(name);
    long length = choose.percent(40) ? Integer.MAX_VALUE : choose.offsetIn(name);
    return Operation.of("getFileBlockLocations", name, start + " " + length, client -> {
      BlockLocation[] blocks = client.fs().getFileBlockLocations(client.path(name), start, length);
      return new Views(client, state).blocks(client.fs().getFileStatus(client.path(name)), blocks, start, length);
    });
  }

  Operation inspect() {
    String name = choose.orInSnapshot(choose.entry(), IN_SNAPSHOT_PERCENT);
    return switch (choose.random.nextInt(6)) {
      case 0 -> Operation.of("exists", name, "", client -> client.fs().exists(client.path(name)));
      // In a snapshot, HDFS answers for the current file.
      case 1 -> name.startsWith(".snapshot") ? null
          : Operation.of("isFileClosed", name, "", client -> ((LeaseRecoverable) client.fs()).isFileClosed(client.path(name)));
      // HDFS has no checksum of a file that is being written.
      case 2 -> state.isOpen(name) || name.startsWith(".snapshot") && !state.writers().isEmpty() ? null
          : Operation.of("getFileChecksum", name, "", client -> client.fs().getFileChecksum(client.path(name)));
      case 3 -> summarize(choose.percent(70) ? choose.directoryOrTop() : choose.file());
      default -> Operation.of("getFileStatus", name, "",
          client -> new Views(client, state).status(client.fs().getFileStatus(client.path(name))));
    };
  }

  private Operation summarize(String name) {
    // HDFS adds what only snapshots hold, and reserves whole blocks for open files.
    if (!state.snapshots().isEmpty()) {
      return null;
    }
    boolean hasLengths = state.writers().stream().noneMatch(writer -> state.nameOf(writer).startsWith(name));
    if (choose.percent(25)) {
      return Operation.of("getQuotaUsage", name, "", client -> {
        QuotaUsage usage = client.fs().getQuotaUsage(client.path(name));
        return usage.getFileAndDirectoryCount() + " of " + usage.getQuota() + (hasLengths ? ", " + usage.getSpaceConsumed() : "");
      });
    }
    return Operation.of("getContentSummary", name, "", client -> {
      ContentSummary summary = client.fs().getContentSummary(client.path(name));
      return summary.getFileCount() + " files, " + summary.getDirectoryCount() + " directories, quota " + summary.getQuota()
          + (hasLengths ? ", " + summary.getLength() + " bytes, " + summary.getSpaceConsumed() + " with replicas" : "");
    });
  }

  Operation list() {
    String name = choose.orInSnapshot(choose.percent(85) ? choose.directoryOrTop() : choose.file(), IN_SNAPSHOT_PERCENT);
    String pattern = (name.isEmpty() ? "" : name + "/") + choose.oneOf(PATTERNS);
    return switch (choose.random.nextInt(7)) {
      case 0 -> Operation.of("listStatus", name, "",
          client -> new Views(client, state).statuses(client.fs().listStatus(client.path(name))));
      case 1 -> Operation.of("listStatusIterator", name, "",
          client -> new Views(client, state).statuses(client.fs().listStatusIterator(client.path(name))));
      case 2 -> Operation.of("FileContext.listStatus", name, "",
          client -> new Views(client, state).statuses(client.context().listStatus(client.path(name))));
      case 3 -> Operation.of("listLocatedStatus", name, "",
          client -> new Views(client, state).located(client.fs().listLocatedStatus(client.path(name))));
      case 4 -> Operation.of("listFiles", name, "",
          client -> new Views(client, state).located(client.fs().listFiles(client.path(name), true)));
      default -> Operation.of("globStatus", pattern, "", client -> {
        FileStatus[] matches = client.fs().globStatus(client.path(pattern));
        return new Views(client, state).statuses(matches);
      });
    };
  }
}
