package cairn.hadoop;

import java.io.IOException;
import java.io.OutputStream;
import java.nio.channels.ClosedChannelException;
import java.util.Set;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.StreamCapabilities;
import org.apache.hadoop.fs.Syncable;
import org.apache.hadoop.util.Progressable;

/** The only writer of a file. After a failure, every call fails, so that no caller takes the file for complete. */
final class CairnOutputStream extends OutputStream implements Syncable, StreamCapabilities {
  /** Smaller writes are buffered in Java, to save native calls. */
  private static final int BUFFER_BYTES = 16 * 1024;

  private final Handle writer;
  private final Path path;
  private final Progressable progress;
  private final Set<CairnOutputStream> openStreams;
  private final byte[] buffer = new byte[BUFFER_BYTES];
  private int buffered;
  private boolean isClosed;
  private Failure failure;

  /** The stream removes itself from {@code openStreams} when it ends. {@code progress} may be null. */
  CairnOutputStream(Handle writer, Path path, Progressable progress, Set<CairnOutputStream> openStreams) {
    this.writer = writer;
    this.path = path;
    this.progress = progress;
    this.openStreams = openStreams;
  }

  @Override
  public synchronized void write(int value) throws IOException {
    checkOpen();
    if (buffered == buffer.length) {
      sendBuffer();
    }
    buffer[buffered++] = (byte) value;
  }

  @Override
  public synchronized void write(byte[] source, int offset, int count) throws IOException {
    checkOpen();
    if (offset < 0 || count < 0 || count > source.length - offset) {
      throw new ArrayIndexOutOfBoundsException(count + " bytes at " + offset + " in an array of " + source.length);
    }
    if (count > buffer.length - buffered) {
      sendBuffer();
    }
    if (count >= buffer.length) {
      run(handle -> Native.write(handle, source, offset, count));
    } else {
      System.arraycopy(source, offset, buffer, buffered, count);
      buffered += count;
    }
  }

  /** As in HDFS, this makes nothing visible or durable. */
  @Override
  public synchronized void flush() throws IOException {
    checkNotFailed();
  }

  @Override
  public void hflush() throws IOException {
    hsync();
  }

  @Override
  public synchronized void hsync() throws IOException {
    checkOpen();
    sendBuffer();
    run(Native::flush);
  }

  @Override
  public synchronized void close() throws IOException {
    checkNotFailed();
    if (!isClosed) {
      sendBuffer();
      run(Native::close);
      end();
    }
  }

  @Override
  public boolean hasCapability(String capability) {
    // The constant for hflush is deprecated, but HBase still asks for it.
    return "hflush".equalsIgnoreCase(capability) || StreamCapabilities.HSYNC.equalsIgnoreCase(capability);
  }

  private void sendBuffer() throws IOException {
    if (buffered > 0) {
      int count = buffered;
      buffered = 0;
      run(handle -> Native.write(handle, buffer, 0, count));
    }
  }

  private void run(Handle.Action action) throws IOException {
    try {
      writer.run(action);
    } catch (Failure first) {
      failure = first;
      end();
      throw first.onStream(path);
    }
    if (progress != null) {
      progress.progress();
    }
  }

  private void end() {
    isClosed = true;
    writer.release();
    openStreams.remove(this);
  }

  private void checkNotFailed() throws IOException {
    if (failure != null) {
      // Each call needs a new exception, because try-with-resources cannot add one to itself.
      throw failure.onStream(path);
    }
  }

  private void checkOpen() throws IOException {
    checkNotFailed();
    if (isClosed) {
      throw new ClosedChannelException();
    }
  }

  @Override
  public String toString() {
    return "CairnOutputStream{" + path + "}";
  }
}
