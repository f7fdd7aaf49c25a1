package cairn.hadoop;

import cairn.hadoop.Failure.Kind;
import cairn.hadoop.Session.Purpose;

/** The two renames of HDFS. Each tries one request first, and looks at the paths only if that fails. */
final class Renames {
  private final Session session;

  Renames(Session session) {
    this.session = session;
  }

  /** The rename of FileSystem, which moves into an existing directory, and returns false for most problems. */
  boolean rename(String from, String to) throws Failure {
    if (!from.equals(to) && !to.equals("/")) {
      try {
        move(from, to, false);
        return true;
      } catch (Failure failure) {
        failure.rethrowUnless(
            Kind.ALREADY_EXISTS, Kind.NOT_FOUND, Kind.DENIED, Kind.INVALID_ARGUMENT, Kind.NAME_TOO_LONG);
        if (!isDirectory(to)) {
          return refuse(failure, from, to);
        }
      }
    } else if (!isDirectory(to)) {
      return exists(from);
    }
    String inside = Urls.join(to, Urls.nameOf(from));
    try {
      move(from, inside, false);
      return true;
    } catch (Failure failure) {
      return refuse(failure, from, inside);
    }
  }

  /** Returns false, or throws where HDFS does. */
  private boolean refuse(Failure failure, String from, String to) throws Failure {
    boolean isExpected = failure.kind == Kind.ALREADY_EXISTS
        || failure.kind == Kind.NOT_FOUND
        || failure.kind == Kind.INVALID_ARGUMENT && to.startsWith(from + "/")
        || failure.kind == Kind.NAME_TOO_LONG && !exists(from);
    if (!isExpected) {
      throw failure;
    }
    return false;
  }

  /** The rename of FileContext, whose destination is always the new name. */
  void renameExactly(String from, String to, boolean overwrite) throws Failure {
    if (from.equals(to)) {
      session.existingTarget(from);
      throw new Failure(Kind.ALREADY_EXISTS, "the source and the destination are the same");
    }
    try {
      move(from, to, overwrite);
    } catch (Failure failure) {
      failure.rethrowUnless(
          Kind.NOT_FOUND, Kind.INVALID_ARGUMENT, Kind.ALREADY_EXISTS, Kind.IS_A_DIRECTORY, Kind.NOT_A_DIRECTORY,
          Kind.NOT_EMPTY, Kind.NAME_TOO_LONG);
      // HDFS reports a file among the destination's directories before anything else.
      Status existing = session.findTarget(to, Purpose.CHANGE);
      Status source = session.existingTarget(from);
      if (existing != null && existing.isDirectory() != source.isDirectory()) {
        throw new Failure(Kind.INVALID_ARGUMENT, "a file and a directory cannot replace each other");
      }
      throw failure.kind == Kind.NOT_EMPTY ? new Failure(Kind.INVALID_ARGUMENT, failure.getMessage()) : failure;
    }
  }

  private void move(String from, String to, boolean replace) throws Failure {
    try {
      moveExactly(from, to, replace);
    } catch (Failure failure) {
      failure.rethrowUnless(Kind.NOT_A_DIRECTORY);
      String realFrom = session.withRealParent(from, Purpose.CHANGE);
      String realTo = session.withRealParent(to, Purpose.CHANGE);
      if (realFrom.equals(from) && realTo.equals(to)) {
        throw failure;
      }
      moveExactly(realFrom, realTo, replace);
    }
  }

  private void moveExactly(String from, String to, boolean replace) throws Failure {
    session.handle.run(handle -> Native.rename(handle, Names.encode(from), Names.encode(to), replace));
  }

  private boolean exists(String path) throws Failure {
    return session.findTarget(path, Purpose.CHANGE) != null;
  }

  private boolean isDirectory(String path) throws Failure {
    Status status = session.findTarget(path, Purpose.CHANGE);
    return status != null && status.isDirectory();
  }
}
