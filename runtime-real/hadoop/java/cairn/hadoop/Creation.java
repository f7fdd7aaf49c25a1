package cairn.hadoop;

import cairn.hadoop.Failure.Kind;
import cairn.hadoop.Session.Purpose;
import java.util.Set;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.permission.FsPermission;

/** Creates directories, and opens files for writing. */
final class Creation {
  enum Parents {
    CREATE,
    REQUIRE
  }

  /** A permission and a umask. The master combines them, because a default ACL overrides the umask. */
  static final class Mode {
    final int bits;
    final int umask;

    Mode(int bits, int umask) {
      this.bits = bits;
      this.umask = umask;
    }

    /** Takes a permission to which Hadoop has applied the umask. */
    static Mode of(FsPermission masked) {
      int bits = (masked.getUnmasked() == null ? masked : masked.getUnmasked()).toShort();
      return new Mode(bits, bits & ~masked.toShort());
    }
  }

  /** The attributes of a new file. */
  static final class NewFile {
    final Mode mode;
    final int replication;
    final long chunkBytes;

    NewFile(Mode mode, int replication, long chunkBytes) {
      this.mode = mode;
      this.replication = replication;
      this.chunkBytes = chunkBytes;
    }
  }

  private static final int STICKY = 01000;
  private static final int ALL_PERMISSIONS = 0777;
  private static final int OWNER_WRITE_EXECUTE = 0300;

  private final Session session;
  private final int umask;

  Creation(Session session, FsPermission umask) {
    this.session = session;
    this.umask = umask.toShort();
  }

  /** Succeeds if the directory exists. */
  void mkdir(String path, Mode mode, Parents parents) throws Failure {
    if (parents == Parents.REQUIRE) {
      // This also tells a missing parent from a file or a link further up, which the master's mkdir does not.
      Status parent = session.target(Urls.parentOf(path), Purpose.CHANGE);
      if (!path.equals("/")) {
        mkdirExactly(Urls.join(parent.path, Urls.nameOf(path)), mode, false);
      }
    } else {
      mkdirExactly(path, mode, true);
    }
  }

  private void mkdirExactly(String path, Mode mode, boolean withParents) throws Failure {
    // In HDFS, every new entry gets the group of its directory.
    int bits = mode.bits | Status.SET_GROUP_ID;
    try {
      session.change(path, (handle, name) -> Native.mkdir(handle, name, withParents, bits, mode.umask));
    } catch (Failure failure) {
      failure.rethrowUnless(Kind.ALREADY_EXISTS);
      Status existing = session.findTarget(path, Purpose.CHANGE);
      if (existing == null || !existing.isDirectory()) {
        throw failure;
      }
    }
  }

  /** Returns a writer. A new file in an existing directory takes one request. */
  Handle open(String path, Set<CreateFlag> flags, NewFile file, Parents parents) throws Failure {
    if (!flags.contains(CreateFlag.CREATE)) {
      return openExisting(session.existingTarget(path), flags, file);
    }
    try {
      return createWithParents(path, file, parents);
    } catch (Failure failure) {
      if (!flags.contains(CreateFlag.OVERWRITE) && !flags.contains(CreateFlag.APPEND)) {
        failure.rethrowUnless(Kind.ALREADY_EXISTS);
        Status existing = session.findTarget(path, Purpose.CHANGE);
        boolean isOpen = existing != null && existing.hasWriter();
        throw isOpen ? new Failure(Kind.TAKEN, "the file exists, and is being written") : failure;
      }
      failure.rethrowUnless(Kind.ALREADY_EXISTS, Kind.TAKEN, Kind.DENIED);
      Status existing = session.findTarget(path, Purpose.CHANGE);
      if (existing != null) {
        return openExisting(existing, flags, file);
      }
      failure.rethrowUnless(Kind.ALREADY_EXISTS, Kind.TAKEN);
      // The file has just been deleted, or is a dangling link.
      return create(path, file, flags.contains(CreateFlag.OVERWRITE));
    }
  }

  Handle append(String path) throws Failure {
    return appendTo(session.existingTarget(path));
  }

  private Handle openExisting(Status existing, Set<CreateFlag> flags, NewFile file) throws Failure {
    if (flags.contains(CreateFlag.APPEND)) {
      return appendTo(existing);
    }
    return create(existing.requireFile().requireWritable().path, file, true);
  }

  private Handle appendTo(Status existing) throws Failure {
    return new Handle(session.call(existing.requireFile().requireWritable().path, Purpose.CHANGE, Native::append));
  }

  private Handle createWithParents(String path, NewFile file, Parents parents) throws Failure {
    try {
      return create(path, file, false);
    } catch (Failure failure) {
      if (failure.kind != Kind.NOT_FOUND || parents == Parents.REQUIRE) {
        throw failure;
      }
      String parent = Urls.parentOf(path);
      mkdir(parent, modeOfImplicitDirectory(parent), Parents.CREATE);
      return create(path, file, false);
    }
  }

  /** HDFS copies the nearest directory's permissions. Without its sticky bit, that would expose the new files. */
  private Mode modeOfImplicitDirectory(String path) throws Failure {
    String ancestor = path;
    Status nearest = null;
    while (nearest == null && !ancestor.equals("/")) {
      ancestor = Urls.parentOf(ancestor);
      nearest = session.findTarget(ancestor, Purpose.CHANGE);
    }
    if (nearest == null || (nearest.mode & STICKY) != 0) {
      return new Mode(ALL_PERMISSIONS, umask & ~OWNER_WRITE_EXECUTE);
    }
    return new Mode(ALL_PERMISSIONS, ALL_PERMISSIONS & ~(nearest.mode | OWNER_WRITE_EXECUTE));
  }

  private Handle create(String path, NewFile file, boolean replace) throws Failure {
    return new Handle(session.call(path, Purpose.CHANGE, (handle, name) ->
        Native.create(handle, name, replace, file.mode.bits, file.mode.umask, file.replication, file.chunkBytes)));
  }
}
