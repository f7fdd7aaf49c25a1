package comparison;

import comparison.Operation.Outcome;
import java.io.IOException;
import java.util.List;
import java.util.function.Predicate;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.permission.FsAction;

/** The tolerated differences. docs/reference/hadoop-compatibility.md describes each one for users. */
enum Rule {
  /** The NameNode learns the length of an open file late. Reads must agree, so they check the length itself. */
  FLUSHED_LENGTH(given -> agreeButForOpenLengths(given.expected.text(), given.actual.text())),

  /** Cairn tells where a file's data is only to those who may read it. */
  HOSTS_OF_UNREADABLE_FILE(given -> given.isOf("listFiles", "listLocatedStatus")
      && agreeButForOpenLengths(given.expected.text(), given.actual.text().replace(Views.HIDDEN_HOSTS, Views.VALID_BLOCKS))),

  /** In a snapshot, the last block in HDFS includes what was appended to the file later. */
  LAST_BLOCK_IN_SNAPSHOT(given -> given.name().startsWith(".snapshot/") && given.actual.text().replace(Views.HIDDEN_HOSTS, Views.VALID_BLOCKS)
      .equals(given.expected.text().replaceAll(Views.EXCESSIVE_BLOCKS + ".*", Views.VALID_BLOCKS))),

  /** HDFS has an MD5 for an empty file, whichever type is configured. */
  CHECKSUM_OF_EMPTY_FILE(given -> given.expected.text().startsWith("MD5-of-0MD5-of-0CRC32:")
      && given.actual.is("COMPOSITE-CRC32:0x00000000")),

  /** To set a time, Cairn needs ownership, as POSIX does, and HDFS needs write permission. */
  TIMES_NEED_OWNERSHIP(given -> given.isOf("setTimes") && given.state.status(given.name()) != null
      && (given.state.status(given.name()).getOwner().equals(given.user)
          ? given.expected.is(Rule.DENIED) && given.agreesForSuperuser(given.hdfs, given.actual)
          : given.actual.is(Rule.DENIED))),

  /** While a file is written, Cairn shows the time of its last flush. */
  TIME_OF_OPEN_FILE(given -> given.isOf("setTimes") && given.state.isOpen(given.name()) && !given.actual.isRefusal()
      && (!given.expected.isRefusal() || given.user.equals(given.state.status(given.name()).getOwner()))),

  /** To list a directory, Cairn needs only read permission, as POSIX does. */
  UNSEARCHABLE_DIRECTORY(given -> given.isOf(Reads.LISTINGS) && given.expected.is(Rule.DENIED) && !given.actual.isRefusal()
      && given.state.names(FileStatus::isDirectory).stream()
          .anyMatch(name -> given.mayUser(given.hdfs, name, FsAction.READ) && !given.mayUser(given.hdfs, name, FsAction.EXECUTE))
      && given.agreesForSuperuser(given.hdfs, given.actual)),

  /** As in POSIX, moving a directory to another one needs write permission on it. The superuser then moves it. */
  MOVE_OF_UNWRITABLE_DIRECTORY(given -> given.isOf("rename", "FileContext.rename") && given.actual.is(Rule.DENIED)
      && !given.expected.isRefusal() && given.state.status(given.name()).isDirectory()
      && !given.mayUser(given.cairn, given.name(), FsAction.WRITE) && given.agreesForSuperuser(given.cairn, given.expected)),

  /** A recursive delete in Cairn does not need to read the directories. The superuser then deletes them in HDFS. */
  DELETE_OF_UNREADABLE_DIRECTORY(given -> given.isOf("delete") && given.expected.is(Rule.DENIED) && given.actual.is("true")
      && given.state.names(FileStatus::isDirectory).stream().filter(name -> (name + "/").startsWith(given.name() + "/"))
          .anyMatch(name -> given.mayUser(given.hdfs, name, FsAction.WRITE_EXECUTE) && !given.mayUser(given.hdfs, name, FsAction.READ))
      && given.agreesForSuperuser(given.hdfs, given.actual)),

  /** As in POSIX, an owner may name the group that the file has, without being a member. */
  UNCHANGED_GROUP(given -> given.isOf("setOwner") && given.expected.is(Rule.DENIED) && !given.actual.isRefusal()
      && given.state.status(given.name()).getOwner().equals(given.user)
      && Stream.of("null", given.user)
          .anyMatch(owner -> given.operation.details().equals(owner + ":" + given.state.status(given.name()).getGroup()))),

  /** A rename that moves nothing needs no permission. */
  RENAME_TO_ITSELF(given -> given.isOf("rename") && given.name().equals(given.operation.names().get(1))
      && given.expected.is(Rule.DENIED) && given.agreesForSuperuser(given.hdfs, given.actual)),

  /** HDFS rejects a change in a snapshot before it looks up the path. */
  BAD_PATH_IN_SNAPSHOT(given -> given.expected.is("SnapshotAccessControlException", "remote SnapshotAccessControlException")
      && given.actual.is("FileNotFoundException", "FileAlreadyExistsException", "ParentNotDirectoryException", "false", Rule.DENIED)),

  /** HDFS's client leaves some standard exceptions wrapped. */
  UNWRAPPED_EXCEPTION(given -> given.expected.text().equals(Outcome.REMOTE + given.actual.text())
      && given.actual.error() instanceof IOException),

  /** Hadoop's common class for all quotas, and the superclass of HDFS's. */
  QUOTA_SUPERCLASS(given -> given.expected.is("NSQuotaExceededException", "QuotaExceededException")
      && given.actual.is("ClusterStorageCapacityExceededException")),

  /** Both fail. The class in HDFS depends on whether a DataNode or the NameNode notices first. */
  DISPLACED_WRITER(given -> given.isOf(Rule.DISPLACED)
      && given.expected.error() instanceof IOException && given.actual.is("IOException")),

  /** HDFS reports a file in the place of a directory as a lack of permission, except to the superuser. */
  PATH_BELOW_FILE(given -> given.expected.is(Rule.DENIED) && given.operation.names().stream().anyMatch(given.state::isBelowFile)
      && (given.actual.is("ParentNotDirectoryException") || given.agreesForSuperuser(given.hdfs, given.actual))),

  /** Cairn keeps the totals of each directory, and does not visit those below it. */
  SUMMARY_OF_UNREADABLE_TREE(given -> given.isOf("getContentSummary", "getQuotaUsage") && given.expected.is(Rule.DENIED)
      && given.mayUser(given.hdfs, given.name(), FsAction.READ_EXECUTE) && given.agreesForSuperuser(given.hdfs, given.actual)),

  /** One system denies an operation that would also fail for the superuser, and the other reports that second reason. */
  ORDER_OF_CHECKS(given -> given.expected.isRefusal() && given.actual.isRefusal()
      && (given.expected.is(Rule.DENIED) && given.agreesForSuperuser(given.hdfs, given.actual)
          || given.actual.is(Rule.DENIED) && given.agreesForSuperuser(given.cairn, given.expected)));

  static final String DISPLACED = "displaced writer";
  private static final String DENIED = "AccessControlException";
  private static final Pattern OPEN_LENGTH = Pattern.compile(Views.OPEN + "(\\d+)");

  /** An operation with different outcomes. {@code expected} is that of HDFS. */
  record Case(Operation operation, String user, Outcome expected, Outcome actual, State state, Side hdfs, Side cairn) {
    boolean isOf(String... kinds) {
      return List.of(kinds).contains(operation.kind());
    }

    String name() {
      return operation.names().get(0);
    }

    boolean mayUser(Side side, String name, FsAction action) {
      Operation access = Operation.change("access", name, action, client -> client.fs().access(client.path(name), action));
      return !access.apply(side.client(user)).isRefusal();
    }

    /** Repeats the operation on the side that has denied it. */
    boolean agreesForSuperuser(Side side, Outcome other) {
      Outcome repeated = operation.apply(side.client(Side.SUPERUSER));
      Case second = side == hdfs
          ? new Case(operation, user, repeated, other, state, hdfs, cairn)
          : new Case(operation, user, other, repeated, state, hdfs, cairn);
      return repeated.text().equals(other.text())
          || Stream.of(FLUSHED_LENGTH, HOSTS_OF_UNREADABLE_FILE, UNWRAPPED_EXCEPTION, QUOTA_SUPERCLASS, BAD_PATH_IN_SNAPSHOT)
              .anyMatch(rule -> rule.covers(second));
    }
  }

  private final Predicate<Case> condition;

  Rule(Predicate<Case> condition) {
    this.condition = condition;
  }

  boolean covers(Case given) {
    return condition.test(given);
  }

  private static boolean agreeButForOpenLengths(String expected, String actual) {
    if (!OPEN_LENGTH.matcher(expected).replaceAll("").equals(OPEN_LENGTH.matcher(actual).replaceAll(""))) {
      return false;
    }
    List<Long> late = openLengths(expected);
    List<Long> current = openLengths(actual);
    for (int i = 0; i < late.size(); i++) {
      if (current.get(i) < late.get(i)) {
        return false;
      }
    }
    return true;
  }

  private static List<Long> openLengths(String text) {
    return OPEN_LENGTH.matcher(text).results().map(match -> Long.parseLong(match.group(1))).toList();
  }
}
