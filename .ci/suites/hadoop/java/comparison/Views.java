package comparison;

import java.io.IOException;
import java.io.InputStream;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.zip.CRC32;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.security.AccessControlException;

/** Describes what a client sees, in text that is equal if the systems agree. */
record Views(Side.Client client, State state) {
  /** Precedes the length of a file that is being written. */
  static final String OPEN = "open:";
  static final String VALID_BLOCKS = "valid blocks";
  static final String EXCESSIVE_BLOCKS = "blocks beyond the range or the file: ";
  static final String HIDDEN_HOSTS = "unreadable blocks without hosts";

  enum Depth {
    STATUSES,
    EVERYTHING
  }

  String status(FileStatus status) {
    String name = client.name(status.getPath());
    return "'" + name + "' " + (status.isDirectory() ? "d" : "-") + status.getPermission() + (status.hasAcl() ? "+ " : " ")
        + status.getOwner() + ":" + status.getGroup() + " x" + status.getReplication() + " block " + status.getBlockSize()
        + " length " + (state.isOpen(name) ? OPEN : "") + status.getLen();
  }

  String statuses(FileStatus[] statuses) {
    return statuses == null ? "null" : String.join("\n", Arrays.stream(statuses).map(this::status).toList());
  }

  String statuses(RemoteIterator<? extends FileStatus> entries) throws IOException {
    List<FileStatus> all = new ArrayList<>();
    while (entries.hasNext()) {
      all.add(entries.next());
    }
    return statuses(all.toArray(FileStatus[]::new));
  }

  String located(RemoteIterator<LocatedFileStatus> entries) throws IOException {
    List<String> lines = new ArrayList<>();
    while (entries.hasNext()) {
      LocatedFileStatus entry = entries.next();
      lines.add(status(entry) + (entry.isFile() ? " " + blocks(entry, entry.getBlockLocations(), 0, entry.getLen()) : ""));
    }
    return String.join("\n", lines);
  }

  /** The boundaries may differ after an append, so this describes the properties that engines rely on. */
  String blocks(FileStatus file, BlockLocation[] blocks, long start, long length) throws IOException {
    long end = Math.min(start + length, file.getLen());
    for (int i = 0; i < blocks.length; i++) {
      if (i > 0 && blocks[i].getOffset() != endOf(blocks[i - 1])) {
        return "not contiguous and disjoint: " + Arrays.toString(blocks);
      }
      if (blocks[i].getHosts().length == 0) {
        return isReadable(file) ? "without hosts: " + blocks[i] : HIDDEN_HOSTS;
      }
    }
    if (start >= end) {
      return VALID_BLOCKS;
    }
    boolean covers = blocks.length > 0 && blocks[0].getOffset() <= start && endOf(blocks[blocks.length - 1]) >= end;
    if (!covers) {
      return "not covering: " + Arrays.toString(blocks);
    }
    BlockLocation last = blocks[blocks.length - 1];
    boolean isExcessive = endOf(blocks[0]) <= start || last.getOffset() >= end || endOf(last) > file.getLen();
    return isExcessive && !state.isOpen(client.name(file.getPath())) ? EXCESSIVE_BLOCKS + Arrays.toString(blocks) : VALID_BLOCKS;
  }

  private boolean isReadable(FileStatus file) throws IOException {
    try {
      client.fs().access(file.getPath(), FsAction.READ);
      return true;
    } catch (AccessControlException denied) {
      return false;
    }
  }

  private static long endOf(BlockLocation block) {
    return block.getOffset() + block.getLength();
  }

  static String digest(byte[] bytes, int count) {
    CRC32 crc = new CRC32();
    crc.update(bytes, 0, Math.max(count, 0));
    return count + " bytes " + Long.toHexString(crc.getValue());
  }

  String contents(Path path) throws IOException {
    try (InputStream input = client.fs().open(path)) {
      byte[] bytes = input.readAllBytes();
      return digest(bytes, bytes.length);
    }
  }

  static String xattrs(Map<String, byte[]> attributes) {
    Map<String, String> sorted = new TreeMap<>();
    attributes.forEach((name, value) -> sorted.put(name, Arrays.toString(value)));
    return sorted.toString();
  }

  String tree(Depth depth) throws IOException {
    List<String> lines = new ArrayList<>();
    walk(client.fs().getFileStatus(client.path("")), depth, lines);
    if (depth == Depth.EVERYTHING) {
      for (String snapshot : state.snapshots()) {
        walk(client.fs().getFileStatus(client.path(".snapshot/" + snapshot)), depth, lines);
      }
    }
    return String.join("\n", lines);
  }

  private void walk(FileStatus entry, Depth depth, List<String> lines) throws IOException {
    Path path = entry.getPath();
    String line = status(entry);
    if (depth == Depth.EVERYTHING) {
      line += " " + client.fs().getAclStatus(path).getEntries() + " " + xattrs(client.fs().getXAttrs(path));
      line += entry.isFile() ? " " + contents(path) : "";
    }
    lines.add(line);
    if (entry.isDirectory()) {
      for (FileStatus child : client.fs().listStatus(path)) {
        walk(child, depth, lines);
      }
    }
  }
}
