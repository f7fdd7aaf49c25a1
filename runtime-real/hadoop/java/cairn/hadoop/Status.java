package cairn.hadoop;

import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;

/** Cairn's attributes of a file or directory. Hadoop sees a pipe, a socket or a device as an empty file. */
final class Status {
  private static final int HAS_ACL = 1;
  private static final int HAS_WRITER = 2;
  private static final int IS_WRITE_DENIED = 4;
  private static final int HAS_CRC = 8;
  private static final int IS_IN_SNAPSHOT = 16;
  /** Hadoop has no set-user-ID and set-group-ID bits. */
  static final int HADOOP_MODE_BITS = 01777;
  static final int SET_GROUP_ID = 02000;

  /** The absolute path in Cairn, or the bare name for an entry of a directory. */
  final String path;
  private final byte type;
  private final byte flags;
  final long node;
  final long length;
  final long chunkBytes;
  private final long modified;
  final short mode;
  final short replication;
  final int crc;
  final String owner;
  final String group;
  private final String linkTarget;

  Status(Decoder input) {
    path = input.readString();
    type = input.readByte();
    flags = input.readByte();
    node = input.readLong();
    length = input.readLong();
    chunkBytes = input.readLong();
    modified = input.readLong();
    mode = input.readShort();
    replication = input.readByte();
    crc = input.readInt();
    owner = input.readSymbol();
    group = input.readSymbol();
    linkTarget = isLink() ? input.readString() : null;
  }

  boolean isDirectory() {
    return type == 'd';
  }

  boolean isLink() {
    return type == 'l';
  }

  boolean isRegular() {
    return type == 'f';
  }

  boolean hasWriter() {
    return (flags & HAS_WRITER) != 0;
  }

  boolean hasCrc() {
    return (flags & HAS_CRC) != 0;
  }

  boolean isWritable() {
    return (flags & (IS_IN_SNAPSHOT | IS_WRITE_DENIED)) == 0;
  }

  Status requireFile() throws Failure {
    if (isDirectory()) {
      throw new Failure(Failure.Kind.IS_A_DIRECTORY, "is a directory");
    }
    return this;
  }

  /** The master lets an owner write to a read-only file, so that one that is open stays usable. */
  Status requireWritable() throws Failure {
    if ((flags & IS_IN_SNAPSHOT) != 0) {
      throw new Failure(Failure.Kind.READ_ONLY_SNAPSHOT, "snapshots are read-only");
    }
    if ((flags & IS_WRITE_DENIED) != 0) {
      throw new Failure(Failure.Kind.DENIED, "permission denied (needs write permission)");
    }
    return this;
  }

  FsPermission permission() {
    return new FsPermission((short) (mode & HADOOP_MODE_BITS));
  }

  FileStatus toHadoop(Path name) {
    return new FileStatus(
        length, isDirectory(), replication, chunkBytes, modified, accessed(), permission(), owner, group, link(),
        name, (flags & HAS_ACL) != 0, false, false);
  }

  LocatedFileStatus toHadoop(Path name, BlockLocation[] blocks) {
    return new LocatedFileStatus(
        length, isDirectory(), replication, chunkBytes, modified, accessed(), permission(), owner, group, link(),
        name, (flags & HAS_ACL) != 0, false, false, blocks);
  }

  /** Cairn keeps no access times, and HDFS none for directories. */
  private long accessed() {
    return isDirectory() ? 0 : modified;
  }

  private Path link() {
    return linkTarget == null ? null : new Path(null, null, linkTarget);
  }
}
