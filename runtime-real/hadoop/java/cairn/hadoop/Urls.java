package cairn.hadoop;

import java.net.URI;
import java.util.regex.Pattern;
import org.apache.hadoop.fs.Path;

/**
 * Maps the URLs of one file system to Cairn's paths. An authority with a port names a master, and any other is the
 * first directory: {@code cairn://lake/t} and {@code cairn://m1:7400/lake/t} are both {@code /lake/t}.
 */
final class Urls {
  static final String SCHEME = "cairn";
  private static final Pattern HOST_AND_PORT = Pattern.compile("([\\w.-]+|\\[[0-9a-fA-F:.]+\\]):\\d{1,5}");

  /** The URL of the file system. */
  final URI root;
  private final boolean isDefault;

  Urls(URI name, URI defaultFileSystem) {
    String authority = name.getRawAuthority();
    root = URI.create(SCHEME + "://" + (authority == null ? "/" : authority));
    isDefault = SCHEME.equalsIgnoreCase(defaultFileSystem.getScheme())
        && authority != null
        && authority.equalsIgnoreCase(defaultFileSystem.getRawAuthority());
  }

  /** Returns the master that the file system's URL names, or null. */
  String master() {
    return masterOf(root);
  }

  private static String masterOf(URI uri) {
    String authority = uri.getAuthority();
    boolean isMaster = authority != null && authority.indexOf(':') >= 0 && HOST_AND_PORT.matcher(authority).matches();
    return isMaster ? authority : null;
  }

  /** Rejects a path of another cluster. Other top-level directories are accepted, so renames can cross them. */
  void check(Path path) {
    URI uri = path.toUri();
    if (uri.getScheme() != null && !SCHEME.equalsIgnoreCase(uri.getScheme())) {
      throw wrongFileSystem(path, "");
    }
    String master = master();
    if (uri.getAuthority() != null) {
      if (master == null ? masterOf(uri) != null : !master.equalsIgnoreCase(masterOf(uri))) {
        throw wrongFileSystem(path, "");
      }
    } else if (uri.getScheme() != null && root.getAuthority() != null && !(master != null && isDefault)) {
      // Hadoop would add this authority, and with it change the meaning that the URL has everywhere else.
      throw wrongFileSystem(path, ". Write cairn://DIRECTORY/NAME, with two slashes");
    }
  }

  private IllegalArgumentException wrongFileSystem(Path path, String advice) {
    return new IllegalArgumentException("Wrong FS: " + path + ", expected: " + root + advice);
  }

  /** Hadoop would take the empty path of {@code cairn://lake} for the working directory. */
  static Path withSlashAfterAuthority(Path path) {
    URI uri = path.toUri();
    boolean isBare = uri.getAuthority() != null && uri.getPath().isEmpty();
    return isBare ? new Path(uri.getScheme(), uri.getAuthority(), "/") : path;
  }

  /** Returns whether a qualified path has no parent for Hadoop, as {@code cairn://lake/}. */
  static boolean isRoot(Path qualified) {
    return qualified.toUri().getPath().length() <= 1;
  }

  /** The authority comes from each path, because Hadoop's cache of file systems ignores its case. */
  static String toCairn(Path qualified) {
    URI uri = qualified.toUri();
    String path = uri.getPath();
    // A Path that was made from a URI keeps its final slash.
    String names = path.endsWith("/") ? path.substring(0, path.length() - 1) : path;
    if (uri.getAuthority() != null && masterOf(uri) == null) {
      return "/" + uri.getAuthority() + names;
    }
    return names.isEmpty() ? "/" : names;
  }

  /** Unlike {@code new Path(directory, name)}, this accepts a name with a colon. */
  static Path child(Path directory, String name) {
    URI uri = directory.toUri();
    return new Path(uri.getScheme(), uri.getAuthority(), join(uri.getPath(), name));
  }

  static String join(String directory, String name) {
    return directory.endsWith("/") ? directory + name : directory + "/" + name;
  }

  static String parentOf(String path) {
    return path.substring(0, Math.max(1, path.lastIndexOf('/')));
  }

  static String nameOf(String path) {
    return path.substring(path.lastIndexOf('/') + 1);
  }
}
