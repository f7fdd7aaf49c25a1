package cairn.hadoop;

import static java.nio.charset.StandardCharsets.UTF_8;

/**
 * The functions of the Rust library. {@link NativeLibrary} must have loaded it.
 *
 * <p>Sessions, readers, writers and listings are {@link Handle} numbers. Strings are bytes from {@link Names}, and
 * results with several fields are read by {@link Decoder}.
 */
final class Native {
  private Native() {}

  /** Called by the library while it waits. */
  static boolean isInterrupted() {
    return Thread.currentThread().isInterrupted();
  }

  /** Called by the library to throw. */
  static void fail(byte[] kind, byte[] message) throws Failure {
    throw new Failure(Failure.Kind.valueOf(new String(kind, UTF_8)), new String(message, UTF_8));
  }

  static native byte[] version() throws Failure;

  static native void preventUnloading() throws Failure;

  /** Does nothing if the handle was released before. */
  static native void release(long handle);

  // sessions.rs

  /** Returns a session. Null and 0 select the defaults. */
  static native long connect(byte[] masters, byte[] identity, byte[] host, long timeoutMs, boolean localWrites)
      throws Failure;

  /** Returns null if the session has no certificate. */
  static native byte[] certifiedUser(long session) throws Failure;

  /** Returns another session of the same client. */
  static native long actAs(long session, byte[] user, byte[] groups) throws Failure;

  // namespace.rs

  static native byte[] stat(long session, byte[] path) throws Failure;

  static native byte[] realPath(long session, byte[] path, boolean onlyTrusted) throws Failure;

  static native void mkdir(long session, byte[] path, boolean parents, int mode, int umask) throws Failure;

  static native void rename(long session, byte[] from, byte[] to, boolean replace) throws Failure;

  static native void delete(long session, byte[] path, boolean recursive) throws Failure;

  static native void truncate(long session, byte[] path, long length) throws Failure;

  static native void concat(long session, byte[] target, byte[] sources) throws Failure;

  static native void createSnapshot(long session, byte[] path, byte[] name) throws Failure;

  static native void renameSnapshot(long session, byte[] path, byte[] from, byte[] to) throws Failure;

  static native void deleteSnapshot(long session, byte[] path, byte[] name) throws Failure;

  static native byte[] usage(long session, byte[] path) throws Failure;

  static native byte[] quota(long session, byte[] path) throws Failure;

  /** A negative number removes a limit. */
  static native void setQuota(long session, byte[] path, long inodes, long bytes, long snapshots) throws Failure;

  static native byte[] space(long session) throws Failure;

  // listing.rs

  static native long list(long session, byte[] path, boolean withLocations) throws Failure;

  /** Returns null after the last page. */
  static native byte[] nextPage(long listing) throws Failure;

  static native byte[] locations(long session, byte[] path, long start, long end) throws Failure;

  // attributes.rs

  static native boolean allows(long session, byte[] path, int needs) throws Failure;

  static native void chmod(long session, byte[] path, int mode) throws Failure;

  static native void chown(long session, byte[] path, byte[] owner, byte[] group) throws Failure;

  static native void setModified(long session, byte[] path, long timeMs) throws Failure;

  static native void setReplication(long session, byte[] path, int replicas) throws Failure;

  /** Returns a status, followed by ACL entries. */
  static native byte[] acls(long session, byte[] path) throws Failure;

  static native void replaceAcls(long session, long node, byte[] expected, byte[] replacement) throws Failure;

  static native byte[] xattrs(long session, long node) throws Failure;

  /** A null value removes the attribute. */
  static native void setXattr(
      long session, long node, byte[] name, byte[] value, boolean mayCreate, boolean mayReplace) throws Failure;

  // reader.rs. A read fills all of its range. Its memory is a byte[] or a direct ByteBuffer.

  static native long open(long session, byte[] path) throws Failure;

  static native long length(long reader) throws Failure;

  static native void readAhead(long reader, long position, Object memory, int offset, int length) throws Failure;

  static native void readAt(long reader, long position, Object memory, int offset, int length) throws Failure;

  static native void readRanges(long reader, long[] positions, Object[] memories, int[] offsets, int[] lengths)
      throws Failure;

  static native void unbuffer(long reader) throws Failure;

  // writer.rs

  /** A replication or chunk size of 0 leaves the choice to Cairn. */
  static native long create(
      long session, byte[] path, boolean replace, int mode, int umask, int replication, long chunkBytes)
      throws Failure;

  static native long append(long session, byte[] path) throws Failure;

  static native long position(long writer) throws Failure;

  static native void write(long writer, byte[] array, int offset, int length) throws Failure;

  static native void flush(long writer) throws Failure;

  static native void close(long writer) throws Failure;

  static native void recover(long session, byte[] path) throws Failure;
}
