package cairn.hadoop;

import java.io.EOFException;
import java.io.IOException;
import java.lang.reflect.Constructor;
import java.nio.ByteBuffer;
import java.nio.ReadOnlyBufferException;
import java.util.Locale;
import org.apache.hadoop.fs.ByteBufferPositionedReadable;
import org.apache.hadoop.fs.ByteBufferReadable;
import org.apache.hadoop.fs.CanUnbuffer;
import org.apache.hadoop.fs.FSExceptionMessages;
import org.apache.hadoop.fs.FSInputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.StreamCapabilities;

/** A file as it was when it was opened. Only sequential reads read ahead. Positional reads may run concurrently. */
class CairnInputStream extends FSInputStream
    implements ByteBufferReadable, ByteBufferPositionedReadable, CanUnbuffer, StreamCapabilities {
  /** Smaller sequential reads are buffered in Java, to save native calls. */
  private static final int BUFFER_BYTES = 16 * 1024;
  private static final Constructor<? extends CairnInputStream> VECTORED = findVectoredConstructor();

  final Handle reader;
  final Path path;
  final long length;
  final FileSystem.Statistics statistics;
  private volatile boolean isClosed;
  private long position;
  private byte[] buffer;
  /** The range of the file that is in the buffer. */
  private long bufferStart;
  private long bufferEnd;

  CairnInputStream(Handle reader, Path path, long length, FileSystem.Statistics statistics) {
    this.reader = reader;
    this.path = path;
    this.length = length;
    this.statistics = statistics;
  }

  /** Returns null if Hadoop has no vectored reads, or had none when the jar was built. */
  private static Constructor<? extends CairnInputStream> findVectoredConstructor() {
    try {
      Class.forName("org.apache.hadoop.fs.FileRange");
      return Class.forName("cairn.hadoop.VectoredInputStream")
          .asSubclass(CairnInputStream.class)
          .getDeclaredConstructor(Handle.class, Path.class, long.class, FileSystem.Statistics.class);
    } catch (ClassNotFoundException | NoSuchMethodException absent) {
      return null;
    }
  }

  static CairnInputStream open(Session session, Path path, FileSystem.Statistics statistics) throws Failure {
    Handle reader = new Handle(session.call(Urls.toCairn(path), Session.Purpose.READ, Native::open));
    long length = reader.callWithoutWaiting(Native::length);
    if (VECTORED == null) {
      return new CairnInputStream(reader, path, length, statistics);
    }
    try {
      return VECTORED.newInstance(reader, path, length, statistics);
    } catch (ReflectiveOperationException error) {
      throw new IllegalStateException(error);
    }
  }

  /** Returns the array or direct buffer that the native library fills. */
  static Object memoryOf(ByteBuffer target) {
    if (target.isReadOnly()) {
      throw new ReadOnlyBufferException();
    }
    return target.isDirect() ? target : target.array();
  }

  static int offsetOf(ByteBuffer target) {
    return target.position() + (target.isDirect() ? 0 : target.arrayOffset());
  }

  final void checkOpen() throws IOException {
    if (isClosed) {
      throw new IOException(path + ": " + FSExceptionMessages.STREAM_IS_CLOSED);
    }
  }

  @Override
  public synchronized int read() throws IOException {
    checkOpen();
    if (position >= length) {
      return -1;
    }
    fillBuffer();
    int value = buffer[(int) (position - bufferStart)] & 0xFF;
    advance(1);
    return value;
  }

  @Override
  public int read(byte[] target, int offset, int count) throws IOException {
    validatePositionedReadArgs(0, target, offset, count);
    return count == 0 ? 0 : read(ByteBuffer.wrap(target, offset, count));
  }

  @Override
  public synchronized int read(ByteBuffer target) throws IOException {
    checkOpen();
    if (position >= length) {
      return -1;
    }
    int total = (int) Math.min(target.remaining(), length - position);
    for (int left = total; left > 0; ) {
      int count = left;
      if (!isBuffered() && (left >= BUFFER_BYTES || left == length - position)) {
        readAhead(memoryOf(target), offsetOf(target), count);
        target.position(target.position() + count);
      } else {
        fillBuffer();
        count = (int) Math.min(left, bufferEnd - position);
        target.put(buffer, (int) (position - bufferStart), count);
      }
      advance(count);
      left -= count;
    }
    return total;
  }

  private boolean isBuffered() {
    return position >= bufferStart && position < bufferEnd;
  }

  private void fillBuffer() throws IOException {
    if (isBuffered()) {
      return;
    }
    if (buffer == null) {
      buffer = new byte[(int) Math.min(BUFFER_BYTES, length)];
    }
    int count = (int) Math.min(buffer.length, length - position);
    // A read that fails may have overwritten a part of the buffer.
    bufferEnd = 0;
    readAhead(buffer, 0, count);
    bufferStart = position;
    bufferEnd = position + count;
  }

  private void readAhead(Object memory, int offset, int count) throws IOException {
    try {
      reader.run(handle -> Native.readAhead(handle, position, memory, offset, count));
    } catch (Failure failure) {
      throw failure.onStream(path);
    }
  }

  private void advance(int count) {
    position += count;
    statistics.incrementBytesRead(count);
  }

  @Override
  public int read(long start, byte[] target, int offset, int count) throws IOException {
    validatePositionedReadArgs(start, target, offset, count);
    return read(start, ByteBuffer.wrap(target, offset, count));
  }

  @Override
  public int read(long start, ByteBuffer target) throws IOException {
    if (!target.hasRemaining()) {
      return 0;
    }
    checkOpen();
    if (start < 0 || start >= length) {
      return -1;
    }
    int count = (int) Math.min(target.remaining(), length - start);
    try {
      reader.run(handle -> Native.readAt(handle, start, memoryOf(target), offsetOf(target), count));
    } catch (Failure failure) {
      throw failure.onStream(path);
    }
    target.position(target.position() + count);
    statistics.incrementBytesRead(count);
    return count;
  }

  @Override
  public void readFully(long start, byte[] target, int offset, int count) throws IOException {
    validatePositionedReadArgs(start, target, offset, count);
    readFully(start, ByteBuffer.wrap(target, offset, count));
  }

  @Override
  public void readFully(long start, ByteBuffer target) throws IOException {
    read(start, target);
    if (target.hasRemaining()) {
      throw new EOFException(path + ": " + FSExceptionMessages.EOF_IN_READ_FULLY);
    }
  }

  @Override
  public synchronized void seek(long target) throws IOException {
    if (target < 0) {
      throw new EOFException(path + ": " + FSExceptionMessages.NEGATIVE_SEEK);
    }
    if (target > length) {
      throw new EOFException(path + ": " + FSExceptionMessages.CANNOT_SEEK_PAST_EOF);
    }
    checkOpen();
    position = target;
  }

  @Override
  public synchronized long skip(long count) throws IOException {
    if (count <= 0) {
      return count < 0 ? -1 : 0;
    }
    long skipped = Math.min(count, length - position);
    seek(position + skipped);
    return skipped;
  }

  @Override
  public synchronized long getPos() {
    return position;
  }

  @Override
  public synchronized int available() throws IOException {
    checkOpen();
    return (int) Math.min(length - position, Integer.MAX_VALUE);
  }

  /** The client verifies all data, and changes replicas automatically. */
  @Override
  public boolean seekToNewSource(long target) {
    return false;
  }

  @Override
  public synchronized void unbuffer() {
    buffer = null;
    bufferEnd = 0;
    try {
      reader.callWithoutWaiting(handle -> {
        Native.unbuffer(handle);
        return null;
      });
    } catch (Failure closed) {
      // A closed reader has no buffers.
    }
  }

  @Override
  public boolean hasCapability(String capability) {
    switch (capability.toLowerCase(Locale.ROOT)) {
      case StreamCapabilities.READBYTEBUFFER:
      case StreamCapabilities.PREADBYTEBUFFER:
      case StreamCapabilities.UNBUFFER:
        return true;
      default:
        return false;
    }
  }

  @Override
  public void close() {
    isClosed = true;
    reader.release();
  }

  @Override
  public String toString() {
    return "CairnInputStream{" + path + "}";
  }
}
