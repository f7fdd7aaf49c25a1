package cairn.hadoop;

import cairn.hadoop.Creation.Mode;
import cairn.hadoop.Creation.NewFile;
import cairn.hadoop.Creation.Parents;
import cairn.hadoop.Failure.Kind;
import cairn.hadoop.Session.Purpose;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.EnumSet;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.hadoop.HadoopIllegalArgumentException;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.CommonPathCapabilities;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileChecksum;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathFilter;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsCreateModes;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.io.MultipleIOException;
import org.apache.hadoop.ipc.RemoteException;
import org.apache.hadoop.util.Progressable;

/**
 * The Hadoop file system for {@code cairn://} URLs, with the results and exceptions of HDFS. An outage is always an
 * IOException, and never {@code false} or a missing file.
 */
public class CairnFileSystem extends AttributeFileSystem {
  private final Set<CairnOutputStream> openStreams = ConcurrentHashMap.newKeySet();

  /** Hadoop calls this, and then {@link #initialize}. It does so for every jar, so the library is loaded later. */
  public CairnFileSystem() {}

  @Override
  public FileStatus getFileStatus(Path path) throws IOException {
    return read(path, (url, name) -> stat(url, () -> session.target(name, Purpose.READ)));
  }

  @Override
  public FileStatus getFileLinkStatus(Path path) throws IOException {
    return read(path, (url, name) -> stat(url, () -> session.entry(name, Purpose.READ)));
  }

  private interface Lookup {
    Status run() throws Failure;
  }

  private static FileStatus stat(Path url, Lookup lookup) throws IOException, Failure {
    try {
      return lookup.run().toHadoop(url);
    } catch (Failure failure) {
      failure.rethrowUnless(Kind.NOT_A_DIRECTORY);
      throw new FileNotFoundException(failure.describe(url));
    }
  }

  @Override
  public Path getLinkTarget(Path path) throws IOException {
    return getFileLinkStatus(path).getSymlink();
  }

  @Override
  public FileStatus[] listStatus(Path path) throws IOException {
    List<FileStatus> all = new ArrayList<>();
    for (RemoteIterator<FileStatus> entries = listStatusIterator(path); entries.hasNext(); ) {
      all.add(entries.next());
    }
    return all.toArray(new FileStatus[0]);
  }

  @Override
  public RemoteIterator<FileStatus> listStatusIterator(Path path) throws IOException {
    return read(path, (url, name) -> Listing.open(session, url, FileStatus.class, entry -> true));
  }

  @Override
  protected RemoteIterator<LocatedFileStatus> listLocatedStatus(Path path, PathFilter filter) throws IOException {
    return read(path, (url, name) -> Listing.open(session, url, LocatedFileStatus.class, filter));
  }

  @Override
  public BlockLocation[] getFileBlockLocations(FileStatus file, long start, long length) throws IOException {
    return file == null ? null : getFileBlockLocations(file.getPath(), start, length);
  }

  @Override
  public BlockLocation[] getFileBlockLocations(Path path, long start, long length) throws IOException {
    if (start < 0 || length < 0) {
      throw new RemoteException(IllegalArgumentException.class.getName(), path + ": negative offset or length");
    }
    return read(path, (url, name) -> {
      BlockLocation[] blocks = locate(name, start, length);
      // The master hides the hosts of a file that the user cannot read, but does not refuse.
      if (blocks.length == 0 || blocks[0].getHosts().length == 0) {
        session.requireAccess(name, FsAction.READ);
      }
      return blocks;
    });
  }

  private BlockLocation[] locate(String name, long start, long length) throws Failure {
    try {
      return Blocks.locate(session, name, start, length);
    } catch (Failure failure) {
      failure.rethrowUnless(Kind.INVALID_ARGUMENT);
      Status target = session.target(name, Purpose.READ).requireFile();
      return target.isRegular() ? Blocks.locate(session, target.path, start, length) : Blocks.NONE;
    }
  }

  @Override
  public FSDataInputStream open(Path path, int bufferSize) throws IOException {
    return read(path, (url, name) -> new FSDataInputStream(CairnInputStream.open(session, url, statistics)));
  }

  /** Returns null unless checksums are enabled, because DistCp fails if their type is not that of its source. */
  @Override
  public FileChecksum getFileChecksum(Path path, long length) throws IOException {
    if (length < 0) {
      throw new IllegalArgumentException("the length is negative: " + length);
    }
    return read(path, (url, name) -> {
      Status file = session.target(name, Purpose.READ).requireFile();
      if (!settings.checksums) {
        return null;
      }
      session.requireAccess(name, FsAction.READ);
      if (file.hasCrc() && length >= file.length) {
        return Contents.checksumOf(file.crc);
      }
      try (CairnInputStream input = CairnInputStream.open(session, url, statistics)) {
        return Contents.checksumOf(input, length);
      }
    });
  }

  @Override
  public FSDataOutputStream create(
      Path path, FsPermission permission, boolean overwrite, int bufferSize, short replication, long blockSize,
      Progressable progress) throws IOException {
    EnumSet<CreateFlag> flags =
        overwrite ? EnumSet.of(CreateFlag.CREATE, CreateFlag.OVERWRITE) : EnumSet.of(CreateFlag.CREATE);
    return create(path, permission, flags, bufferSize, replication, blockSize, progress, null);
  }

  @Override
  public FSDataOutputStream create(
      Path path, FsPermission permission, EnumSet<CreateFlag> flags, int bufferSize, short replication,
      long blockSize, Progressable progress, Options.ChecksumOpt checksum) throws IOException {
    return createMasked(path, maskFile(permission), flags, replication, blockSize, progress, Parents.CREATE);
  }

  @Override
  public FSDataOutputStream createNonRecursive(
      Path path, FsPermission permission, EnumSet<CreateFlag> flags, int bufferSize, short replication,
      long blockSize, Progressable progress) throws IOException {
    EnumSet<CreateFlag> allFlags = EnumSet.copyOf(flags);
    if (flags.contains(CreateFlag.OVERWRITE)) {
      allFlags.add(CreateFlag.CREATE);
    }
    return createMasked(path, maskFile(permission), allFlags, replication, blockSize, progress, Parents.REQUIRE);
  }

  private FsPermission maskFile(FsPermission permission) {
    return FsCreateModes.applyUMask(permission == null ? FsPermission.getFileDefault() : permission, settings.umask);
  }

  final FSDataOutputStream createMasked(
      Path path, FsPermission masked, EnumSet<CreateFlag> flags, short replication, long blockSize,
      Progressable progress, Parents parents) throws IOException {
    CreateFlag.validate(flags);
    return write(path, Failure::onNew, (url, name) -> {
      if (Urls.isRoot(url)) {
        throw new Failure(Kind.IS_A_DIRECTORY, "is the root directory");
      }
      int replicas = new Replication(session, settings.defaultReplication).ofNewFile(replication);
      NewFile file = new NewFile(Mode.of(masked), replicas, settings.chunkBytesFor(blockSize));
      return streamOf(creation().open(name, flags, file, parents), url, progress);
    });
  }

  @Override
  public FSDataOutputStream append(Path path, int bufferSize, Progressable progress) throws IOException {
    return write(path, Failure::onNew, (url, name) -> streamOf(creation().append(name), url, progress));
  }

  private FSDataOutputStream streamOf(Handle writer, Path url, Progressable progress) throws Failure {
    long position = writer.callWithoutWaiting(Native::position);
    CairnOutputStream stream = new CairnOutputStream(writer, url, progress, openStreams);
    openStreams.add(stream);
    return new FSDataOutputStream(stream, statistics, position);
  }

  /** Fences the file's writer and closes the file. Unlike HDFS, this waits, so it never returns false. */
  public boolean recoverLease(Path path) throws IOException {
    change(path, (url, name) -> {
      Status file = session.target(name, Purpose.CHANGE).requireFile();
      // For a closed file, HDFS needs no permission.
      if (file.hasWriter() || file.isWritable()) {
        session.change(file.requireWritable().path, Native::recover);
      }
    });
    return true;
  }

  /** Returns whether the file has no writer. */
  public boolean isFileClosed(Path path) throws IOException {
    return read(path, (url, name) -> !session.target(name, Purpose.READ).requireFile().hasWriter());
  }

  @Override
  public boolean truncate(Path path, long length) throws IOException {
    if (length < 0) {
      throw new HadoopIllegalArgumentException("cannot truncate " + path + " to the negative size " + length);
    }
    change(path, (url, name) -> new Contents(session).truncate(name, length));
    return true;
  }

  @Override
  public void concat(Path target, Path[] sources) throws IOException {
    List<String> names = new ArrayList<>();
    for (Path source : sources) {
      names.add(Urls.toCairn(makeQualified(source)));
    }
    change(target, (url, name) -> new Contents(session).concat(name, names));
  }

  @Override
  public boolean mkdirs(Path path, FsPermission permission) throws IOException {
    FsPermission requested = permission == null ? FsPermission.getDirDefault() : permission;
    mkdirMasked(path, FsCreateModes.applyUMask(requested, settings.umask), Parents.CREATE);
    return true;
  }

  final void mkdirMasked(Path path, FsPermission masked, Parents parents) throws IOException {
    write(path, Failure::onNew, (url, name) -> {
      creation().mkdir(name, Mode.of(masked), parents);
      return null;
    });
  }

  private Creation creation() {
    return new Creation(session, settings.umask);
  }

  @Override
  public boolean rename(Path source, Path destination) throws IOException {
    Path from = makeQualified(source);
    return write(destination, (failure, url) -> renameError(failure, from, url),
        (url, name) -> !Urls.isRoot(from) && new Renames(session).rename(Urls.toCairn(from), name));
  }

  @Override
  @SuppressWarnings("deprecation") // FileContext and Trash still use it.
  protected void rename(Path source, Path destination, Options.Rename... options) throws IOException {
    Path from = makeQualified(source);
    boolean overwrite = options != null && Arrays.asList(options).contains(Options.Rename.OVERWRITE);
    write(destination, (failure, url) -> renameError(failure, from, url), (url, name) -> {
      if (Urls.isRoot(from) || Urls.isRoot(url)) {
        session.entry(Urls.toCairn(from), Purpose.CHANGE);
        throw new Failure(Kind.INVALID_ARGUMENT, "the root directory cannot be renamed or replaced");
      }
      new Renames(session).renameExactly(Urls.toCairn(from), name, overwrite);
      return null;
    });
  }

  private static IOException renameError(Failure failure, Path from, Path to) {
    return new Failure(failure.kind, "cannot rename " + from + " to this path: " + failure.getMessage()).onNew(to);
  }

  /** Moves a file or a tree to Cairn's trash. As in HDFS, the root is never deleted. */
  @Override
  public boolean delete(Path path, boolean recursive) throws IOException {
    return write(path, Failure::onExisting, (url, name) -> {
      try {
        if (!Urls.isRoot(url)) {
          session.change(name, (handle, bytes) -> Native.delete(handle, bytes, recursive));
          return true;
        }
        if (!recursive && Listing.open(session, url, FileStatus.class, entry -> true).hasNext()) {
          throw new Failure(Kind.NOT_EMPTY, "the directory is not empty");
        }
      } catch (Failure failure) {
        failure.rethrowUnless(Kind.NOT_FOUND, Kind.NAME_TOO_LONG);
      }
      return false;
    });
  }

  @Override
  public boolean hasPathCapability(Path path, String capability) throws IOException {
    boolean isInherited = super.hasPathCapability(path, capability);
    switch (capability.toLowerCase(Locale.ROOT)) {
      case CommonPathCapabilities.FS_ACLS:
      case CommonPathCapabilities.FS_APPEND:
      case CommonPathCapabilities.FS_CONCAT:
      case CommonPathCapabilities.FS_PERMISSIONS:
      case CommonPathCapabilities.FS_SNAPSHOTS:
      case CommonPathCapabilities.FS_TRUNCATE:
      case CommonPathCapabilities.FS_XATTRS:
        return true;
      case CommonPathCapabilities.FS_CHECKSUMS:
        return settings.checksums;
      default:
        return isInherited;
    }
  }

  /** Also closes the files that are being written, as HDFS does. */
  @Override
  public void close() throws IOException {
    List<IOException> errors = new ArrayList<>();
    for (CairnOutputStream stream : openStreams) {
      try {
        stream.close();
      } catch (IOException error) {
        errors.add(error);
      }
    }
    super.close();
    if (!errors.isEmpty()) {
      throw MultipleIOException.createIOException(errors);
    }
  }
}
