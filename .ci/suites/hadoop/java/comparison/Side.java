package comparison;

import java.io.IOException;
import java.security.PrivilegedExceptionAction;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.io.IOUtils;
import org.apache.hadoop.security.UserGroupInformation;

/** The directory of a round in one of the two systems, with its clients and their open files. */
final class Side implements AutoCloseable {
  static final String SUPERUSER = "root";
  /** The NameNode asks its host for a user's groups. Every Linux has these users, each in a group of its name. */
  static final List<String> USERS = List.of("daemon", "bin");

  /** Names are relative to the round's directory, which is the empty name. */
  record Client(Side side, FileSystem fs, FileContext context) {
    Path path(String name) {
      return name.isEmpty() ? side.root : new Path(side.root + "/" + name);
    }

    String name(Path path) {
      String prefix = side.root.toString();
      String url = path.toString();
      return url.equals(prefix) ? "" : url.startsWith(prefix + "/") ? url.substring(prefix.length() + 1) : url;
    }
  }

  final Path root;
  /** The key is the number of the operation that has opened the file. */
  final Map<Integer, FSDataOutputStream> writers = new HashMap<>();
  private final Map<String, Client> clients = new HashMap<>();

  Side(Path root, Configuration conf) throws IOException, InterruptedException {
    this.root = root;
    for (String user : List.of(SUPERUSER, USERS.get(0), USERS.get(1))) {
      clients.put(user, as(user, () ->
          new Client(this, FileSystem.newInstance(root.toUri(), conf), FileContext.getFileContext(root.toUri(), conf))));
    }
  }

  static <T> T as(String user, PrivilegedExceptionAction<T> action) throws IOException, InterruptedException {
    return UserGroupInformation.createRemoteUser(user).doAs(action);
  }

  Client client(String user) {
    return clients.get(user);
  }

  @Override
  public void close() {
    clients.values().forEach(client -> IOUtils.closeStream(client.fs()));
  }
}
