package distcp;

import java.io.IOException;
import java.io.InputStream;
import java.util.Arrays;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.zip.CRC32;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;

/** The contents and attributes of everything below a directory, by relative path. */
final class Tree {
  private final Map<String, String> entries = new TreeMap<>();

  Tree(FileSystem fs, Path root) throws IOException {
    addChildren(fs, root, "");
  }

  int size() {
    return entries.size();
  }

  void requireSame(Tree copy) {
    TreeSet<String> names = new TreeSet<>(entries.keySet());
    names.addAll(copy.entries.keySet());
    StringBuilder differences = new StringBuilder();
    for (String name : names) {
      if (!Objects.equals(entries.get(name), copy.entries.get(name))) {
        differences.append(String.format("%n%s%n  source: %s%n  copy:   %s", name, entries.get(name), copy.entries.get(name)));
      }
    }
    if (differences.length() > 0) {
      throw new AssertionError("the trees differ:" + differences);
    }
  }

  private void addChildren(FileSystem fs, Path directory, String prefix) throws IOException {
    for (FileStatus child : fs.listStatus(directory)) {
      String name = prefix + child.getPath().getName();
      entries.put(name, describe(fs, child));
      if (child.isDirectory()) {
        addChildren(fs, child.getPath(), name + "/");
      }
    }
  }

  private static String describe(FileSystem fs, FileStatus status) throws IOException {
    Path path = status.getPath();
    Map<String, String> attributes = new TreeMap<>();
    fs.getXAttrs(path).forEach((name, value) -> attributes.put(name, Arrays.toString(value)));
    String common = String.format("%s %s:%s acl=%s xattrs=%s",
        status.getPermission(), status.getOwner(), status.getGroup(), fs.getAclStatus(path).getEntries(), attributes);
    // DistCp's own temporary files change a directory's time.
    if (status.isDirectory()) {
      return common;
    }
    return String.format("%s modified=%d block=%d length=%d crc=%x",
        common, status.getModificationTime(), status.getBlockSize(), status.getLen(), checksum(fs, path));
  }

  private static long checksum(FileSystem fs, Path file) throws IOException {
    CRC32 crc = new CRC32();
    byte[] buffer = new byte[1 << 16];
    try (InputStream input = fs.open(file)) {
      for (int count = input.read(buffer); count >= 0; count = input.read(buffer)) {
        crc.update(buffer, 0, count);
      }
    }
    return crc.getValue();
  }
}
