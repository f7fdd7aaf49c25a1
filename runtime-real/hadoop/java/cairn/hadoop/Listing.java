package cairn.hadoop;

import cairn.hadoop.Failure.Kind;
import cairn.hadoop.Session.Purpose;
import java.io.IOException;
import java.util.ArrayDeque;
import java.util.NoSuchElementException;
import java.util.Queue;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathFilter;
import org.apache.hadoop.fs.RemoteIterator;

/**
 * The entries of a directory, or one file, fetched page by page.
 *
 * <p>A symbolic link has the status of its target, because engines would skip it as an empty file otherwise. Only a
 * link that leads nowhere is listed as a link.
 */
final class Listing<T extends FileStatus> implements RemoteIterator<T> {
  private final Session session;
  private final Path directory;
  private final Class<T> type;
  private final PathFilter filter;
  private final Queue<T> ready = new ArrayDeque<>();
  private boolean isOfFile;
  /** Null after the last page. */
  private Handle pages;
  /** The page that is being added, which a failure to follow a link must not lose. */
  private byte[] unfinished;

  private Listing(Session session, Path directory, Class<T> type, PathFilter filter) {
    this.session = session;
    this.directory = directory;
    this.type = type;
    this.filter = filter;
  }

  /** Fetches the first page. {@code type} is FileStatus, or LocatedFileStatus for entries with their blocks. */
  static <T extends FileStatus> Listing<T> open(Session session, Path directory, Class<T> type, PathFilter filter)
      throws Failure {
    Listing<T> listing = new Listing<>(session, directory, type, filter);
    listing.start(Urls.toCairn(directory));
    return listing;
  }

  private boolean withLocations() {
    return type == LocatedFileStatus.class;
  }

  private void start(String path) throws Failure {
    byte[] page = session.call(path, Purpose.READ, this::fetchFirstPage);
    Decoder input = new Decoder(page);
    Status only = input.readInt() == 1 ? new Status(input) : null;
    // The master lists a file or a link like a directory that has one entry of the same name.
    if (only != null && !only.isDirectory() && only.path.equals(Urls.nameOf(path))) {
      Status listed = session.entry(path, Purpose.READ);
      if (listed.isLink()) {
        pages.release();
        start(session.target(path, Purpose.READ).path);
        return;
      }
      isOfFile = !listed.isDirectory();
    }
    add(page);
  }

  private byte[] fetchFirstPage(long sessionHandle, byte[] path) throws Failure {
    pages = new Handle(Native.list(sessionHandle, path, withLocations()));
    try {
      return pages.call(Native::nextPage);
    } catch (Failure failure) {
      pages.release();
      throw failure;
    }
  }

  private void add(byte[] page) throws Failure {
    Decoder input = new Decoder(page);
    for (int left = input.readInt(); left > 0; left--) {
      Status entry = new Status(input);
      BlockLocation[] blocks = withLocations() ? Blocks.decode(input) : null;
      Path path = isOfFile ? directory : Urls.child(directory, entry.path);
      if (filter.accept(path)) {
        ready.add(entry.isLink() ? follow(entry, path) : convert(entry, path, blocks));
      }
    }
  }

  private T follow(Status link, Path path) throws Failure {
    try {
      Status target = session.target(Urls.toCairn(path), Purpose.READ);
      boolean needsBlocks = withLocations() && target.isRegular();
      return convert(target, path, needsBlocks ? Blocks.locate(session, target.path, 0, target.length) : Blocks.NONE);
    } catch (Failure failure) {
      failure.rethrowUnless(
          Kind.NOT_FOUND, Kind.NOT_A_DIRECTORY, Kind.DENIED, Kind.INVALID_ARGUMENT, Kind.INVALID_PATH,
          Kind.NAME_TOO_LONG);
      return convert(link, path, Blocks.NONE);
    }
  }

  private T convert(Status status, Path path, BlockLocation[] blocks) {
    return type.cast(withLocations() ? status.toHadoop(path, blocks) : status.toHadoop(path));
  }

  @Override
  public boolean hasNext() throws IOException {
    try {
      while (ready.isEmpty() && pages != null) {
        fetch();
      }
      return !ready.isEmpty();
    } catch (Failure failure) {
      ready.clear();
      throw failure.onExisting(directory);
    }
  }

  private void fetch() throws Failure {
    if (unfinished == null) {
      unfinished = pages.call(Native::nextPage);
    }
    if (unfinished == null) {
      pages.release();
      pages = null;
    } else {
      add(unfinished);
      unfinished = null;
    }
  }

  @Override
  public T next() throws IOException {
    if (!hasNext()) {
      throw new NoSuchElementException("no more entries in " + directory);
    }
    return ready.remove();
  }
}
