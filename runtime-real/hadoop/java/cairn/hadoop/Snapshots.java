package cairn.hadoop;

import cairn.hadoop.Failure.Kind;
import java.io.IOException;
import java.time.LocalDateTime;
import java.time.format.DateTimeFormatter;
import java.util.Objects;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathIsNotDirectoryException;

/** Snapshots. Unlike in HDFS, every directory can have them without preparation. */
final class Snapshots {
  private static final DateTimeFormatter DEFAULT_NAME = DateTimeFormatter.ofPattern("'s'yyyyMMdd-HHmmss.SSS");

  private final Session session;

  Snapshots(Session session) {
    this.session = session;
  }

  /** Returns the path of the new snapshot. */
  Path create(Path directory, String requestedName) throws IOException, Failure {
    boolean isNamed = requestedName != null && !requestedName.isEmpty();
    String name = isNamed ? requestedName : DEFAULT_NAME.format(LocalDateTime.now());
    change(directory, (handle, path) -> Native.createSnapshot(handle, path, Names.encode(name)));
    return Urls.child(directory, ".snapshot/" + name);
  }

  void rename(Path directory, String from, String to) throws IOException, Failure {
    byte[] oldName = Names.encode(Objects.requireNonNull(from));
    byte[] newName = Names.encode(Objects.requireNonNull(to));
    change(directory, (handle, path) -> Native.renameSnapshot(handle, path, oldName, newName));
  }

  void delete(Path directory, String name) throws IOException, Failure {
    byte[] oldName = Names.encode(Objects.requireNonNull(name));
    change(directory, (handle, path) -> Native.deleteSnapshot(handle, path, oldName));
  }

  private void change(Path directory, Session.PathAction action) throws IOException, Failure {
    Status status = session.target(Urls.toCairn(directory), Session.Purpose.CHANGE);
    if (!status.isDirectory()) {
      throw new PathIsNotDirectoryException(directory.toString());
    }
    try {
      session.change(status.path, action);
    } catch (Failure failure) {
      // These concern the snapshot, because the directory exists.
      failure.rethrowUnless(Kind.NOT_FOUND, Kind.ALREADY_EXISTS, Kind.INVALID_ARGUMENT);
      throw HdfsExceptions.snapshot(failure.describe(directory)).unwrapRemoteException();
    }
  }
}
