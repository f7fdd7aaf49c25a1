package cairn.hadoop;

import java.io.EOFException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.IntFunction;
import org.apache.hadoop.fs.FileRange;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.StreamCapabilities;

/** Adds the vectored reads of Hadoop 3.3.5 and later. All ranges are complete when the call returns. */
final class VectoredInputStream extends CairnInputStream {
  /** A range of this size keeps several chunkservers busy alone, and is then copied once less. */
  private static final int LARGE_RANGE_BYTES = 4 << 20;
  /** Bounds the native memory for smaller ranges, which are fetched together. */
  private static final int MAX_BATCH_BYTES = 32 << 20;
  private static final int MAX_BATCH_RANGES = 512;

  VectoredInputStream(Handle reader, Path path, long length, FileSystem.Statistics statistics) {
    super(reader, path, length, statistics);
  }

  @Override
  public boolean hasCapability(String capability) {
    return StreamCapabilities.VECTOREDIO.equalsIgnoreCase(capability) || super.hasCapability(capability);
  }

  @Override
  public void readVectored(List<? extends FileRange> ranges, IntFunction<ByteBuffer> allocate) throws IOException {
    checkOpen();
    List<FileRange> sorted = validateAndSort(ranges);
    sorted.forEach(range -> range.setData(new CompletableFuture<>()));
    List<FileRange> batch = new ArrayList<>();
    long batchBytes = 0;
    for (FileRange range : sorted) {
      if (range.getLength() >= LARGE_RANGE_BYTES || range.getOffset() > length - range.getLength()) {
        readAlone(range, allocate);
        continue;
      }
      batch.add(range);
      batchBytes += range.getLength();
      if (batchBytes >= MAX_BATCH_BYTES || batch.size() == MAX_BATCH_RANGES) {
        readTogether(batch, allocate);
        batch.clear();
        batchBytes = 0;
      }
    }
    readTogether(batch, allocate);
  }

  private List<FileRange> validateAndSort(List<? extends FileRange> ranges) throws EOFException {
    List<FileRange> sorted = new ArrayList<>(ranges);
    sorted.sort(Comparator.comparingLong(FileRange::getOffset));
    long end = 0;
    for (FileRange range : sorted) {
      if (range.getLength() < 0) {
        throw new IllegalArgumentException(path + ": the length of " + range + " is negative");
      }
      if (range.getOffset() < 0) {
        throw new EOFException(path + ": the position of " + range + " is negative");
      }
      if (range.getOffset() < end) {
        throw new IllegalArgumentException(path + ": " + range + " overlaps another range");
      }
      end = range.getOffset() + range.getLength();
    }
    return sorted;
  }

  private void readAlone(FileRange range, IntFunction<ByteBuffer> allocate) {
    ByteBuffer target = allocateFor(range, allocate);
    try {
      readFully(range.getOffset(), target.duplicate());
      range.getData().complete(target);
    } catch (IOException error) {
      range.getData().completeExceptionally(error);
    }
  }

  private void readTogether(List<FileRange> ranges, IntFunction<ByteBuffer> allocate) {
    ByteBuffer[] targets = new ByteBuffer[ranges.size()];
    long[] positions = new long[targets.length];
    Object[] memories = new Object[targets.length];
    int[] offsets = new int[targets.length];
    int[] lengths = new int[targets.length];
    for (int i = 0; i < targets.length; i++) {
      targets[i] = allocateFor(ranges.get(i), allocate);
      positions[i] = ranges.get(i).getOffset();
      memories[i] = memoryOf(targets[i]);
      offsets[i] = offsetOf(targets[i]);
      lengths[i] = targets[i].remaining();
    }
    try {
      reader.run(handle -> Native.readRanges(handle, positions, memories, offsets, lengths));
    } catch (Failure failure) {
      ranges.forEach(range -> range.getData().completeExceptionally(failure.onStream(path)));
      return;
    }
    for (int i = 0; i < targets.length; i++) {
      statistics.incrementBytesRead(lengths[i]);
      ranges.get(i).getData().complete(targets[i]);
    }
  }

  /** A pool may return a larger buffer. */
  private static ByteBuffer allocateFor(FileRange range, IntFunction<ByteBuffer> allocate) {
    ByteBuffer target = allocate.apply(range.getLength());
    target.limit(target.position() + range.getLength());
    return target;
  }
}
