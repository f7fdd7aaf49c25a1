package comparison;

import java.util.List;
import java.util.Random;
import java.util.function.Predicate;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.permission.FsPermission;

/** Random arguments. Most fit their operation, and the others are missing, of the wrong type, or below a file. */
final class Choices {
  static final int MIB = 1 << 20;
  static final List<String> SNAPSHOTS = List.of("s1", "s2");
  private static final List<String> NAMES = List.of("a", "b", "c", "d.txt", "k=v 1", "xé%20");
  private static final List<String> MODES = List.of("777", "777", "775", "770", "755", "750", "733", "700", "666", "644", "555");

  final Random random;
  final State state;
  /** Without this, there is no umask and all modes are 777, so that operations get beyond the permission checks. */
  final boolean restrictsAccess;
  /** HDFS charges a quota for what only snapshots hold, so no round has both. */
  final boolean hasSnapshots;
  final boolean hasQuotas;

  Choices(Random random, State state, boolean restrictsAccess) {
    this.random = random;
    this.state = state;
    this.restrictsAccess = restrictsAccess;
    hasSnapshots = percent(35);
    hasQuotas = !hasSnapshots && percent(40);
  }

  boolean percent(int chance) {
    return random.nextInt(100) < chance;
  }

  <T> T oneOf(List<T> values) {
    return values.get(random.nextInt(values.size()));
  }

  String childOf(String directory) {
    return (directory.isEmpty() ? "" : directory + "/") + oneOf(NAMES);
  }

  /** A name that probably does not exist. */
  String fresh() {
    String parent = oneOf(state.names(status -> status.isDirectory() || percent(5)));
    String name = childOf(parent.split("/").length > 2 ? "" : parent);
    // If a quota stops the creation of several directories, HDFS keeps the first ones.
    return !hasQuotas && percent(15) ? childOf(name) : name;
  }

  String file() {
    return !state.writers().isEmpty() && percent(20) ? state.nameOf(oneOf(state.writers())) : existing(FileStatus::isFile);
  }

  String directory() {
    return existing(FileStatus::isDirectory);
  }

  String entry() {
    return percent(60) ? file() : directory();
  }

  String directoryOrTop() {
    return percent(30) ? "" : directory();
  }

  /** Never returns the round's own directory. */
  private String existing(Predicate<FileStatus> filter) {
    List<String> names = state.names(percent(90) ? filter : status -> true).stream().filter(name -> !name.isEmpty()).toList();
    return names.isEmpty() || percent(8) ? fresh() : oneOf(names);
  }

  /** Sometimes moves a name into a snapshot. */
  String orInSnapshot(String name, int chance) {
    boolean moves = !state.snapshots().isEmpty() && !name.isEmpty() && percent(chance);
    return moves ? ".snapshot/" + oneOf(state.snapshots()) + "/" + name : name;
  }

  FsPermission permission() {
    return new FsPermission(restrictsAccess ? oneOf(MODES) : "777");
  }

  byte[] data() {
    int size = percent(4) ? MIB * (1 + random.nextInt(2)) + oneOf(List.of(-1, 0, 1, 70_000)) : random.nextInt(percent(15) ? 100_000 : 2000);
    byte[] bytes = new byte[percent(8) ? 0 : size];
    random.nextBytes(bytes);
    return bytes;
  }

  /** An offset in a file, at one of its ends, or just outside. */
  long offsetIn(String name) {
    long length = state.status(name) == null ? 100 : state.status(name).getLen();
    return percent(65) ? random.nextLong(length + 1) : oneOf(List.of(-1L, 0L, 0L, length - 1, length, length + 1, length / MIB * MIB));
  }
}
