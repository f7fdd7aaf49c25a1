package cairn.hadoop;

import java.io.IOException;
import java.net.URI;
import java.util.function.BiFunction;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathFilter;
import org.apache.hadoop.security.UserGroupInformation;

/** The lowest layer of {@link CairnFileSystem}: its session, its URLs, and the frame around each operation. */
public abstract class SessionFileSystem extends FileSystem {
  /** An operation on a path, which it gets as a qualified URL and as Cairn's path. */
  interface Operation<T> {
    T run(Path url, String name) throws IOException, Failure;
  }

  interface Change {
    void run(Path url, String name) throws IOException, Failure;
  }

  Settings settings;
  Session session;
  private Urls urls;
  private volatile Path workingDirectory;

  SessionFileSystem() {}

  @Override
  public void initialize(URI name, Configuration conf) throws IOException {
    super.initialize(name, conf);
    setConf(conf);
    urls = new Urls(name, getDefaultUri(conf));
    settings = new Settings(conf, urls.master());
    UserGroupInformation user = UserGroupInformation.getCurrentUser();
    ProxyLimits.check(conf, user);
    try {
      session = Session.open(settings, user);
    } catch (Failure failure) {
      throw failure.onStream(new Path(urls.root));
    }
    workingDirectory = getHomeDirectory();
  }

  @Override
  public String getScheme() {
    return Urls.SCHEME;
  }

  @Override
  public URI getUri() {
    return urls.root;
  }

  /** There are no delegation tokens. Hadoop's default would look up the authority in DNS. */
  @Override
  public String getCanonicalServiceName() {
    return null;
  }

  @Override
  protected void checkPath(Path path) {
    if (path == null) {
      throw new IllegalArgumentException("the path is null");
    }
    urls.check(path);
  }

  @Override
  public Path makeQualified(Path path) {
    return super.makeQualified(Urls.withSlashAfterAuthority(path));
  }

  @Override
  public FileStatus[] globStatus(Path pattern) throws IOException {
    return super.globStatus(Urls.withSlashAfterAuthority(pattern));
  }

  @Override
  public FileStatus[] globStatus(Path pattern, PathFilter filter) throws IOException {
    return super.globStatus(Urls.withSlashAfterAuthority(pattern), filter);
  }

  @Override
  public Path getWorkingDirectory() {
    return workingDirectory;
  }

  @Override
  public void setWorkingDirectory(Path directory) {
    workingDirectory = makeQualified(directory);
  }

  @Override
  public Path getHomeDirectory() {
    return homeIn(urls.root);
  }

  @Override
  public Path getTrashRoot(Path path) {
    return new Path(homeIn(path == null ? urls.root : makeQualified(path).toUri()), TRASH_PREFIX);
  }

  private Path homeIn(URI uri) {
    return new Path(Urls.SCHEME, uri.getAuthority(), USER_HOME_PREFIX + "/" + session.user);
  }

  @Override
  @SuppressWarnings("deprecation") // The variant with a path calls it.
  public long getDefaultBlockSize() {
    return settings.defaultBlockSize;
  }

  @Override
  @SuppressWarnings("deprecation") // The variant with a path calls it.
  public short getDefaultReplication() {
    return settings.defaultReplication;
  }

  /** Does nothing, because every read is current. Hadoop 3.3.0 lacks this method. */
  public void msync() throws IOException {}

  final <T> T read(Path path, Operation<T> operation) throws IOException {
    statistics.incrementReadOps(1);
    return run(path, Failure::onExisting, operation);
  }

  final <T> T write(Path path, BiFunction<Failure, Path, IOException> translation, Operation<T> operation)
      throws IOException {
    statistics.incrementWriteOps(1);
    return run(path, translation, operation);
  }

  /** Changes something that exists. */
  final void change(Path path, Change change) throws IOException {
    write(path, Failure::onExisting, (url, name) -> {
      change.run(url, name);
      return null;
    });
  }

  private <T> T run(Path path, BiFunction<Failure, Path, IOException> translation, Operation<T> operation)
      throws IOException {
    Path url = makeQualified(path);
    try {
      return operation.run(url, Urls.toCairn(url));
    } catch (Failure failure) {
      throw translation.apply(failure, url);
    }
  }

  @Override
  public void close() throws IOException {
    try {
      // This deletes the paths that were given to deleteOnExit.
      super.close();
    } finally {
      if (session != null) {
        session.handle.release();
      }
    }
  }
}
