package comparison;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.EnumSet;
import java.util.List;
import org.apache.hadoop.fs.XAttrSetFlag;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.fs.permission.AclStatus;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;

/** Operations on permissions, owners, times, ACLs and extended attributes. */
record Attributes(Choices choose) {
  private static final List<String> ACL_SUBJECTS =
      List.of("user:", "group:", "other:", "mask:", "user:bin", "user:daemon", "group:bin", "group:daemon");
  private static final List<String> XATTRS = List.of("user.a", "user.a", "user.a", "user.b", "USER.b", "trusted.t", "plain");

  private String subject() {
    return choose.orInSnapshot(choose.entry(), 5);
  }

  private FsAction action() {
    return choose.percent(40) ? FsAction.ALL : choose.oneOf(List.of(FsAction.values()));
  }

  Operation setPermission() {
    String name = subject();
    // HDFS drops the sticky bit of a new directory, so only this operation sets it.
    FsPermission permission = choose.percent(20) ? new FsPermission("1777") : choose.permission();
    return Operation.change("setPermission", name, permission, client -> client.fs().setPermission(client.path(name), permission));
  }

  Operation setOwner() {
    String name = subject();
    String owner = choose.percent(50) ? choose.oneOf(Side.USERS) : null;
    String group = choose.percent(70) ? choose.oneOf(Side.USERS) : null;
    return Operation.change("setOwner", name, owner + ":" + group, client -> client.fs().setOwner(client.path(name), owner, group));
  }

  /** The trees leave out times, which the clocks set. */
  Operation setTimes() {
    String name = subject();
    long time = choose.random.nextLong(2_000_000_000_000L);
    return Operation.of("setTimes", name, time, client -> {
      client.fs().setTimes(client.path(name), time, -1);
      return client.fs().getFileStatus(client.path(name)).getModificationTime();
    });
  }

  Operation access() {
    String name = subject();
    FsAction action = action();
    return Operation.change("access", name, action, client -> client.fs().access(client.path(name), action));
  }

  private List<AclEntry> entries(List<String> required, boolean withPermissions) {
    List<String> subjects = new ArrayList<>(required);
    for (int left = 1 + choose.random.nextInt(2); left > 0; left--) {
      subjects.add((choose.percent(35) ? "default:" : "") + choose.oneOf(ACL_SUBJECTS));
    }
    // Whether HDFS rejects a repeated entry depends on the entries that exist.
    return subjects.stream()
        .distinct()
        .map(subject -> AclEntry.parseAclEntry(withPermissions ? subject + ":" + action().SYMBOL : subject, withPermissions))
        .toList();
  }

  Operation changeAcl() {
    String name = choose.percent(40) ? choose.directory() : subject();
    int kind = choose.random.nextInt(10);
    if (kind == 0) {
      return Operation.change("removeAcl", name, "", client -> client.fs().removeAcl(client.path(name)));
    }
    if (kind == 1) {
      return Operation.change("removeDefaultAcl", name, "", client -> client.fs().removeDefaultAcl(client.path(name)));
    }
    if (kind < 4) {
      List<AclEntry> acl = entries(List.of(), false);
      return Operation.change("removeAclEntries", name, acl, client -> client.fs().removeAclEntries(client.path(name), acl));
    }
    if (kind < 6) {
      List<AclEntry> acl = entries(choose.percent(80) ? ACL_SUBJECTS.subList(0, 3) : List.of(), true);
      return Operation.change("setAcl", name, acl, client -> client.fs().setAcl(client.path(name), acl));
    }
    List<AclEntry> acl = entries(List.of(), true);
    return Operation.change("modifyAclEntries", name, acl, client -> client.fs().modifyAclEntries(client.path(name), acl));
  }

  Operation readAcl() {
    String name = subject();
    return Operation.of("getAclStatus", name, "", client -> {
      AclStatus status = client.fs().getAclStatus(client.path(name));
      return status + " " + status.getPermission();
    });
  }

  Operation changeXattr() {
    String name = subject();
    String attribute = choose.oneOf(XATTRS);
    if (choose.percent(25)) {
      return Operation.change("removeXAttr", name, attribute, client -> client.fs().removeXAttr(client.path(name), attribute));
    }
    byte[] value = choose.percent(10) ? null : new byte[choose.random.nextInt(3)];
    if (value != null) {
      choose.random.nextBytes(value);
    }
    EnumSet<XAttrSetFlag> flags =
        choose.percent(60) ? EnumSet.allOf(XAttrSetFlag.class) : EnumSet.of(choose.oneOf(List.of(XAttrSetFlag.values())));
    return Operation.change("setXAttr", name, attribute + " " + Arrays.toString(value) + " " + flags,
        client -> client.fs().setXAttr(client.path(name), attribute, value, flags));
  }

  Operation readXattrs() {
    String name = subject();
    String attribute = choose.oneOf(XATTRS);
    return switch (choose.random.nextInt(3)) {
      case 0 -> Operation.of("getXAttr", name, attribute, client -> Arrays.toString(client.fs().getXAttr(client.path(name), attribute)));
      case 1 -> Operation.of("getXAttrs", name, "", client -> Views.xattrs(client.fs().getXAttrs(client.path(name))));
      default -> Operation.of("listXAttrs", name, "", client -> client.fs().listXAttrs(client.path(name)).stream().sorted().toList());
    };
  }
}
