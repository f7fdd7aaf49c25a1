package comparison;

import java.io.IOException;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.function.Predicate;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.hdfs.DFSOutputStream;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.protocol.HdfsFileStatus;

/** What HDFS held after the last change. It guides the generator and narrows the rules, and never depends on Cairn. */
final class State {
  private final Side hdfs;
  private final Map<String, FileStatus> entries = new TreeMap<>();
  private final Map<Integer, String> namesOfWriters = new TreeMap<>();
  private final Set<String> snapshots = new HashSet<>();

  State(Side hdfs) {
    this.hdfs = hdfs;
  }

  void refresh() throws IOException {
    Side.Client client = hdfs.client(Side.SUPERUSER);
    entries.clear();
    add(client, client.fs().getFileStatus(hdfs.root));
    snapshots.clear();
    for (FileStatus snapshot : client.fs().listStatus(client.path(".snapshot"))) {
      snapshots.add(snapshot.getPath().getName());
    }
    namesOfWriters.clear();
    for (int writer : hdfs.writers.keySet()) {
      long id = ((DFSOutputStream) hdfs.writers.get(writer).getWrappedStream()).getFileId();
      for (String name : names(status -> ((HdfsFileStatus) status).getFileId() == id)) {
        if (!((DistributedFileSystem) client.fs()).isFileClosed(client.path(name))) {
          namesOfWriters.put(writer, name);
        }
      }
    }
  }

  private void add(Side.Client client, FileStatus status) throws IOException {
    entries.put(client.name(status.getPath()), status);
    if (status.isDirectory() && ((HdfsFileStatus) status).getChildrenNum() > 0) {
      for (FileStatus child : client.fs().listStatus(status.getPath())) {
        add(client, child);
      }
    }
  }

  /** Returns null if there is no such entry. */
  FileStatus status(String name) {
    return entries.get(name);
  }

  List<String> names(Predicate<FileStatus> filter) {
    return entries.keySet().stream().filter(name -> filter.test(entries.get(name))).toList();
  }

  List<String> snapshots() {
    return snapshots.stream().sorted().toList();
  }

  List<Integer> writers() {
    return new ArrayList<>(namesOfWriters.keySet());
  }

  String nameOf(int writer) {
    return namesOfWriters.get(writer);
  }

  /** The writers whose file was deleted, replaced or recovered. */
  List<Integer> displacedWriters() {
    return hdfs.writers.keySet().stream().filter(writer -> !namesOfWriters.containsKey(writer)).sorted().toList();
  }

  boolean hasParent(String name) {
    return entries.containsKey(parentOf(name));
  }

  FileStatus nearestAncestor(String name) {
    return hasParent(name) ? entries.get(parentOf(name)) : nearestAncestor(parentOf(name));
  }

  private static String parentOf(String name) {
    return name.substring(0, Math.max(0, name.lastIndexOf('/')));
  }

  boolean isOpen(String name) {
    return namesOfWriters.containsValue(name);
  }

  boolean isBelowFile(String name) {
    if (!name.contains("/")) {
      return false;
    }
    String parent = parentOf(name);
    Operation isFile = Operation.of("isFile", parent, "", client -> client.fs().getFileStatus(client.path(parent)).isFile());
    return isFile.apply(hdfs.client(Side.SUPERUSER)).is("true") || isBelowFile(parent);
  }
}
