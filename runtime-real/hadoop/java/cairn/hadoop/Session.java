package cairn.hadoop;

import cairn.hadoop.Failure.Kind;
import java.io.IOException;
import java.util.Arrays;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.security.UserGroupInformation;

/** A cluster as one user sees it. The master follows no symbolic links, so this class resolves them. */
final class Session {
  /** Before a change, a link that another user has put into a world-writable directory is rejected. */
  enum Purpose {
    READ,
    CHANGE
  }

  interface PathCall<T> {
    T run(long session, byte[] path) throws Failure;
  }

  interface PathAction {
    void run(long session, byte[] path) throws Failure;
  }

  final Handle handle;
  final String user;

  private Session(Handle handle, String user) {
    this.handle = handle;
    this.user = user;
  }

  static Session open(Settings settings, UserGroupInformation hadoopUser) throws IOException, Failure {
    NativeLibrary.load(settings.nativeDirectory);
    Handle own = new Handle(Native.connect(
        Names.encode(settings.masters), Names.encode(settings.identity), Names.encode(settings.host),
        settings.timeoutMs, settings.localWrites));
    byte[] certifiedUser = own.callWithoutWaiting(Native::certifiedUser);
    // Without Kerberos, Hadoop's current user is only a claim, so the certificate takes precedence.
    if (certifiedUser != null && hadoopUser.getRealUser() == null) {
      return new Session(own, Names.decode(certifiedUser));
    }
    try {
      String user = hadoopUser.getShortUserName();
      byte[] groups = Names.encodeAll(Arrays.asList(hadoopUser.getGroupNames()));
      long session = own.call(client -> Native.actAs(client, Names.encode(user), groups));
      return new Session(new Handle(session), user);
    } finally {
      own.release();
    }
  }

  /** Makes a call, and repeats it with the real path if one of the path's directories is a link. */
  <T> T call(String path, Purpose purpose, PathCall<T> call) throws Failure {
    try {
      return callExactly(path, call);
    } catch (Failure failure) {
      failure.rethrowUnless(Kind.NOT_A_DIRECTORY);
      String real = withRealParent(path, purpose);
      if (real.equals(path)) {
        throw failure;
      }
      return callExactly(real, call);
    }
  }

  void change(String path, PathAction action) throws Failure {
    call(path, Purpose.CHANGE, (session, name) -> {
      action.run(session, name);
      return null;
    });
  }

  private <T> T callExactly(String path, PathCall<T> call) throws Failure {
    return handle.call(session -> call.run(session, Names.encode(path)));
  }

  String withRealParent(String path, Purpose purpose) throws Failure {
    return Urls.join(realPath(Urls.parentOf(path), purpose), Urls.nameOf(path));
  }

  private String realPath(String path, Purpose purpose) throws Failure {
    boolean onlyTrusted = purpose == Purpose.CHANGE;
    return Names.decode(callExactly(path, (session, name) -> Native.realPath(session, name, onlyTrusted)));
  }

  /** Returns the status of a name, which may be a link. */
  Status entry(String path, Purpose purpose) throws Failure {
    return new Status(new Decoder(call(path, purpose, Native::stat)));
  }

  /** Returns the status of what a path leads to. The path in the result has no links. */
  Status target(String path, Purpose purpose) throws Failure {
    Status entry = entry(path, purpose);
    return entry.isLink() ? entry(realPath(entry.path, purpose), purpose) : entry;
  }

  void requireAccess(String path, FsAction action) throws Failure {
    String real = target(path, Purpose.READ).path;
    if (!call(real, Purpose.READ, (session, name) -> Native.allows(session, name, action.ordinal()))) {
      throw new Failure(Kind.DENIED, "permission denied (" + user + " needs " + action.SYMBOL + ")");
    }
  }

  /** Like {@link #target} before a change, but reports a name that is too long as missing. */
  Status existingTarget(String path) throws Failure {
    Status status = findTarget(path, Purpose.CHANGE);
    if (status == null) {
      throw new Failure(Kind.NOT_FOUND, "no such file or directory");
    }
    return status;
  }

  /** Like {@link #target}, but returns null if it does not exist. */
  Status findTarget(String path, Purpose purpose) throws Failure {
    try {
      return target(path, purpose);
    } catch (Failure failure) {
      failure.rethrowUnless(Kind.NOT_FOUND, Kind.NAME_TOO_LONG);
      return null;
    }
  }
}
