package cairn.hadoop;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InterruptedIOException;
import org.apache.hadoop.fs.ClusterStorageCapacityExceededException;
import org.apache.hadoop.fs.FileAlreadyExistsException;
import org.apache.hadoop.fs.InvalidPathException;
import org.apache.hadoop.fs.ParentNotDirectoryException;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathIsNotEmptyDirectoryException;
import org.apache.hadoop.security.AccessControlException;

/** An error of the native library. It is no IOException, so the compiler ensures that each one is translated. */
final class Failure extends Exception {
  private static final long serialVersionUID = 1;

  /** An outage is always {@code OTHER}. */
  enum Kind {
    NOT_FOUND,
    ALREADY_EXISTS,
    NOT_A_DIRECTORY,
    IS_A_DIRECTORY,
    NOT_EMPTY,
    DENIED,
    QUOTA_EXCEEDED,
    TAKEN,
    CHANGED,
    NAME_TOO_LONG,
    INVALID_PATH,
    INVALID_ARGUMENT,
    READ_ONLY_SNAPSHOT,
    HAS_SNAPSHOTS,
    USAGE_UNKNOWN,
    INTERRUPTED,
    OTHER
  }

  final Kind kind;

  Failure(Kind kind, String message) {
    // Many failures are expected, and the translation has a stack trace of its own.
    super(message, null, false, false);
    this.kind = kind;
  }

  /** Throws this failure unless it is one that the caller handles. */
  void rethrowUnless(Kind... handled) throws Failure {
    for (Kind other : handled) {
      if (kind == other) {
        return;
      }
    }
    throw this;
  }

  String describe(Path path) {
    return path + ": " + getMessage();
  }

  /** Returns the exception of an operation on an existing path. */
  IOException onExisting(Path path) {
    String message = describe(path);
    switch (kind) {
      case NOT_FOUND:
      case NAME_TOO_LONG:
        // Hadoop's contract requires the wording of these two messages.
        return new FileNotFoundException("File does not exist: " + message);
      case IS_A_DIRECTORY:
        return new FileNotFoundException("Path is not a file: " + message);
      case ALREADY_EXISTS:
        return new FileAlreadyExistsException(message);
      case NOT_A_DIRECTORY:
        return new ParentNotDirectoryException(message);
      case NOT_EMPTY:
        return new PathIsNotEmptyDirectoryException(path.toString());
      case TAKEN:
        return HdfsExceptions.alreadyBeingCreated(message);
      case INVALID_PATH:
        throw new InvalidPathException(path.toString(), getMessage());
      case READ_ONLY_SNAPSHOT:
        return HdfsExceptions.readOnlySnapshot(message);
      case HAS_SNAPSHOTS:
        return HdfsExceptions.snapshot(message);
      default:
        return onStream(path);
    }
  }

  /** Returns the exception of an operation that creates the path, or appends to it. */
  IOException onNew(Path path) {
    switch (kind) {
      case IS_A_DIRECTORY:
        return new FileAlreadyExistsException(describe(path));
      case NAME_TOO_LONG:
        return HdfsExceptions.nameTooLong(describe(path));
      default:
        return onExisting(path);
    }
  }

  /** Returns the exception of an open file, which callers must not take for a statement about its path. */
  IOException onStream(Path path) {
    String message = describe(path);
    switch (kind) {
      case DENIED:
        return new AccessControlException(message);
      case QUOTA_EXCEEDED:
        return new ClusterStorageCapacityExceededException(message);
      case INTERRUPTED:
        return new InterruptedIOException(message);
      default:
        return new IOException(message);
    }
  }
}
