package cairn.hadoop;

import cairn.hadoop.Session.Purpose;
import java.io.IOException;
import java.io.InputStream;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.zip.CRC32;
import org.apache.hadoop.fs.CompositeCrcFileChecksum;
import org.apache.hadoop.fs.FileChecksum;
import org.apache.hadoop.ipc.RemoteException;
import org.apache.hadoop.util.DataChecksum;

/** Operations on the contents of whole files, with the preconditions of HDFS. */
final class Contents {
  /** HDFS's default. A composite CRC does not depend on it. */
  private static final int BYTES_PER_CRC = 512;
  private static final int BUFFER_BYTES = 256 * 1024;

  private final Session session;

  Contents(Session session) {
    this.session = session;
  }

  void truncate(String path, long length) throws IOException, Failure {
    Status file = session.target(path, Purpose.CHANGE).requireWritable().requireFile();
    if (file.hasWriter()) {
      throw new Failure(Failure.Kind.TAKEN, "cannot truncate a file that is being written");
    }
    if (length > file.length) {
      throw HdfsExceptions.illegalArgument(
          path + ": cannot truncate a file of " + file.length + " bytes to the larger size " + length);
    }
    if (length < file.length) {
      session.change(file.path, (handle, name) -> Native.truncate(handle, name, length));
    }
  }

  void concat(String targetPath, List<String> sourcePaths) throws IOException, Failure {
    if (sourcePaths.isEmpty()) {
      throw new RemoteException(IllegalArgumentException.class.getName(), "concat needs at least one source");
    }
    Status target = session.entry(targetPath, Purpose.CHANGE).requireWritable().requireFile();
    requireForConcat(!target.hasWriter(), target, "is being written");
    List<String> sources = new ArrayList<>();
    for (String path : sourcePaths) {
      Status source = session.entry(path, Purpose.CHANGE).requireFile();
      boolean isSibling = Urls.parentOf(source.path).equals(Urls.parentOf(target.path));
      requireForConcat(isSibling, source, "is not in the target's directory");
      requireForConcat(source.node != target.node, source, "is the target");
      requireForConcat(!source.hasWriter(), source, "is being written");
      requireForConcat(source.length > 0, source, "is empty");
      requireForConcat(source.chunkBytes <= target.chunkBytes, source, "has a larger block size than the target");
      sources.add(source.path);
    }
    requireForConcat(new HashSet<>(sources).size() == sources.size(), target, "has the same source twice");
    session.change(target.path, (handle, name) -> Native.concat(handle, name, Names.encodeAll(sources)));
  }

  private static void requireForConcat(boolean condition, Status file, String problem) throws IOException {
    if (!condition) {
      throw HdfsExceptions.illegalArgument("concat: " + file.path + " " + problem);
    }
  }

  static FileChecksum checksumOf(int crc) {
    return new CompositeCrcFileChecksum(crc, DataChecksum.Type.CRC32, BYTES_PER_CRC);
  }

  /** Computes the checksum of at most {@code length} bytes. */
  static FileChecksum checksumOf(InputStream input, long length) throws IOException {
    CRC32 crc = new CRC32();
    byte[] buffer = new byte[BUFFER_BYTES];
    for (long left = length; left > 0; ) {
      int count = input.read(buffer, 0, (int) Math.min(left, buffer.length));
      if (count < 0) {
        break;
      }
      crc.update(buffer, 0, count);
      left -= count;
    }
    return checksumOf((int) crc.getValue());
  }
}
