package behavior;

import static support.Checks.require;
import static support.Checks.requireEqual;
import static support.Checks.requireThrows;

import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.URI;
import java.security.PrivilegedExceptionAction;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.security.AccessControlException;
import org.apache.hadoop.security.UserGroupInformation;
import support.Checks;

/** Users in a secure cluster. Arguments: MASTER IDENTITY_OF_ROOT IDENTITY_OF_ANN, who is in the group analysts. */
public record Security(String master) {
  private static final Path SHARED = new Path("/shared");
  private static final Path SECRET = new Path("/secret");

  public static void main(String[] arguments) throws Exception {
    new Security(arguments[0]).check(arguments[1], arguments[2]);
  }

  private void check(String rootIdentity, String annIdentity) throws Exception {
    UserGroupInformation service = UserGroupInformation.createRemoteUser("hive");
    FileSystem root = connect(rootIdentity, service);
    root.mkdirs(SHARED);
    root.setOwner(SHARED, null, "analysts");
    root.setPermission(SHARED, new FsPermission("770"));
    checkWrites(root, "root");
    root.create(SECRET).close();
    root.setPermission(SECRET, new FsPermission("600"));

    // Hadoop's current user is only a claim.
    FileSystem ann = connect(annIdentity, UserGroupInformation.createRemoteUser("root"));
    checkWrites(ann, "ann");
    requireThrows(AccessControlException.class, "reading as ann", () -> ann.open(SECRET));

    // A proxy user gets Cairn's groups after joining, and otherwise Hadoop's.
    checkWrites(connect(rootIdentity, proxy("ann", service, "other")), "ann");
    FileSystem bob = connect(rootIdentity, proxy("bob", service, "analysts"));
    checkWrites(bob, "bob");
    requireThrows(AccessControlException.class, "reading as bob", () -> bob.open(SECRET));
    FileSystem eve = connect(rootIdentity, proxy("eve", service, "other"));
    requireThrows(AccessControlException.class, "writing as eve", () -> eve.create(new Path(SHARED, "eve")));
    require(root.open(SECRET).read() < 0, "proxy users have changed the user of their client");

    String[] limits = {"hadoop.proxyuser.hive.users=eve", "hadoop.proxyuser.hive.groups=analysts"};
    connect(rootIdentity, proxy("eve", service, "other"), limits).close();
    connect(rootIdentity, proxy("bob", service, "analysts"), limits).close();
    connect(rootIdentity, proxy("root", service, "root"), "hadoop.proxyuser.hive.users=*").close();
    connect(rootIdentity, proxy("root", service, "root"), "hadoop.proxyuser.oozie.users=eve").close();
    requireThrows(AccessControlException.class, "a proxy beyond the service's limits",
        () -> connect(rootIdentity, proxy("root", service, "root"), limits));

    requireThrows(AccessControlException.class, "a proxy without root's key",
        () -> connect(annIdentity, proxy("root", service, "root")).open(SECRET));
    requireThrows(AccessControlException.class, "a client without an identity", () -> connect("none", service).exists(SHARED));
  }

  private static UserGroupInformation proxy(String user, UserGroupInformation service, String group) {
    return UserGroupInformation.createProxyUserForTesting(user, service, new String[] {group});
  }

  private FileSystem connect(String identity, UserGroupInformation user, String... settings)
      throws IOException, InterruptedException {
    Configuration conf = Checks.configuration(master);
    conf.set("fs.cairn.identity", identity);
    for (String setting : settings) {
      String[] keyAndValue = setting.split("=");
      conf.set(keyAndValue[0], keyAndValue[1]);
    }
    return user.doAs((PrivilegedExceptionAction<FileSystem>) () -> FileSystem.newInstance(URI.create("cairn:///"), conf));
  }

  private static void checkWrites(FileSystem fs, String user) throws IOException {
    Path file = new Path(SHARED, user);
    try (OutputStream output = fs.create(file)) {
      output.write(42);
    }
    try (InputStream input = fs.open(file)) {
      requireEqual(42, input.read(), "the byte of " + user);
    }
    requireEqual(user, fs.getFileStatus(file).getOwner(), "the owner of " + file);
    requireEqual("/user/" + user, fs.getHomeDirectory().toUri().getPath(), "the home directory");
  }
}
