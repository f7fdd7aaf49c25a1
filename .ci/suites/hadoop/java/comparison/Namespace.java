package comparison;

import java.util.List;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.protocol.HdfsConstants;

/** Operations on names, snapshots and quotas. */
record Namespace(Choices choose) {
  Operation mkdir() {
    String name = choose.orInSnapshot(choose.percent(85) ? choose.fresh() : choose.entry(), 3);
    FsPermission drawn = choose.permission();
    // Below a default ACL, HDFS would create parents that their owner cannot enter or write.
    FsPermission permission = choose.state.hasParent(name) ? drawn : new FsPermission(drawn.toShort() | 0300);
    boolean withParents = choose.percent(50);
    return choose.percent(70)
        ? Operation.of("mkdirs", name, permission, client -> client.fs().mkdirs(client.path(name), permission))
        : Operation.change("FileContext.mkdir", name, permission + " " + withParents,
            client -> client.context().mkdir(client.path(name), permission, withParents));
  }

  Operation rename() {
    String from = choose.orInSnapshot(choose.entry(), 3);
    String to = choose.orInSnapshot(choose.percent(55) ? choose.fresh() : choose.entry(), 3);
    if (choose.percent(50)) {
      String target = choose.percent(8) ? "" : to;
      return new Operation("rename", List.of(from, target), "", client -> client.fs().rename(client.path(from), client.path(target)));
    }
    Rename option = choose.percent(60) ? Rename.OVERWRITE : Rename.NONE;
    return new Operation("FileContext.rename", List.of(from, to), option.name(), client -> {
      client.context().rename(client.path(from), client.path(to), option);
      return "done";
    });
  }

  Operation delete() {
    String name = choose.orInSnapshot(choose.entry(), 3);
    boolean recursive = choose.percent(50);
    return Operation.of("delete", name, recursive, client -> client.fs().delete(client.path(name), recursive));
  }

  /** HDFS does not nest directories with snapshots, so only the round's directory has them. */
  Operation snapshot() {
    String name = choose.oneOf(Choices.SNAPSHOTS);
    String other = choose.oneOf(Choices.SNAPSHOTS);
    return switch (choose.random.nextInt(8)) {
      case 0 -> Operation.change("deleteSnapshot", "", name, client -> client.fs().deleteSnapshot(client.path(""), name));
      case 1 -> Operation.change("renameSnapshot", "", name + " " + other,
          client -> client.fs().renameSnapshot(client.path(""), name, other));
      case 2 -> choose.state.snapshots().isEmpty() ? null : Operation.of("delete with snapshots", "", "",
          client -> client.side().client(Side.SUPERUSER).fs().delete(client.path(""), true));
      // In HDFS, a file that was open goes on growing in the snapshot.
      default -> !choose.state.writers().isEmpty() ? null
          : Operation.of("createSnapshot", "", name,
              client -> client.name(client.fs().makeQualified(client.fs().createSnapshot(client.path(""), name))));
    };
  }

  /** Only names are limited, because HDFS charges a whole block for each open file. */
  Operation setQuota() {
    String name = choose.directory();
    long used = choose.state.names(status -> true).stream().filter(other -> (other + "/").startsWith(name + "/")).count();
    long names = choose.percent(15) ? HdfsConstants.QUOTA_RESET : Math.max(1, used + choose.random.nextInt(2));
    return Operation.change("setQuota", name, names,
        client -> client.fs().setQuota(client.path(name), names, HdfsConstants.QUOTA_DONT_SET));
  }
}
