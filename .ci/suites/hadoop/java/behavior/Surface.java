package behavior;

import static support.Checks.require;
import static support.Checks.requireEqual;
import static support.Checks.requireThrows;

import java.io.IOException;
import java.net.URI;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.CommonPathCapabilities;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.StorageType;
import support.Checks;
import support.Checks.Call;

/** URLs, settings, and what is not supported. Argument: MASTER. */
public final class Surface {
  private static final Path FILE = new Path("cairn://lake/t/file");

  private Surface() {}

  public static void main(String[] arguments) throws Exception {
    Configuration conf = Checks.configuration(arguments[0]);
    FileSystem fs = FILE.getFileSystem(conf);
    try (FSDataOutputStream output = fs.create(FILE)) {
      output.write(new byte[7]);
    }
    checkUrls(fs, conf, arguments[0]);
    checkUnsupported(fs);
    checkCapabilities(fs, conf);
    checkSettings(fs, conf);
    checkReplication(fs);
  }

  private static void checkUrls(FileSystem fs, Configuration conf, String master) throws IOException {
    for (String url : List.of(FILE.toString(), "cairn:///lake/t/file", "cairn:/lake/t/file", "cairn://" + master + "/lake/t/file")) {
      Path path = new Path(url);
      FileStatus[] listed = path.getFileSystem(conf).listStatus(path.getParent());
      requireEqual(path, listed[0].getPath(), "the listed form of " + url);
      requireEqual(7L, FileContext.getFileContext(path.toUri(), conf).getFileStatus(path).getLen(), "the length of " + url);
    }
    Path otherCase = new Path("cairn://LAKE/t/file");
    require(otherCase.getFileSystem(conf) == fs && !fs.exists(otherCase), "the cache of file systems decides the directory");
    requireEqual(FILE, fs.makeQualified(new Path("/t/file")), "a path without a scheme");
    require(fs.exists(new Path("cairn://lake")), "a bare authority is not its directory");
    for (String foreign : List.of("cairn:///t/file", "hdfs://lake/t/file", "cairn://" + master + "/lake/t/file")) {
      requireThrows(IllegalArgumentException.class, foreign, () -> fs.exists(new Path(foreign)));
    }
    require(!fs.delete(new Path("cairn://lake/"), true) && fs.exists(FILE), "the root was deleted");

    Path odd = new Path("cairn://my_lake/12:30 é%20?#");
    FileSystem other = odd.getFileSystem(conf);
    other.create(odd).close();
    requireEqual(odd, other.listStatus(odd.getParent())[0].getPath(), "the listed form of an odd name");
    require(other.rename(odd, new Path("cairn://lake/moved")) && fs.exists(new Path("/moved")), "a rename cannot cross authorities");
  }

  private static void checkUnsupported(FileSystem fs) {
    Map<String, Call> calls = Map.of(
        "createSymlink", () -> fs.createSymlink(FILE, new Path("/link"), false),
        "getPathHandle", () -> fs.getPathHandle(fs.getFileStatus(FILE)),
        "setStoragePolicy", () -> fs.setStoragePolicy(FILE, "COLD"),
        "getStoragePolicy", () -> fs.getStoragePolicy(FILE),
        "satisfyStoragePolicy", () -> fs.satisfyStoragePolicy(FILE),
        "setQuotaByStorageType", () -> fs.setQuotaByStorageType(FILE.getParent(), StorageType.SSD, 1),
        "listCorruptFileBlocks", () -> fs.listCorruptFileBlocks(FILE),
        "createMultipartUploader", () -> fs.createMultipartUploader(FILE));
    calls.forEach((name, call) -> requireThrows(UnsupportedOperationException.class, name, call));
  }

  private static void checkCapabilities(FileSystem fs, Configuration conf) throws IOException {
    for (String capability : List.of(
        CommonPathCapabilities.FS_ACLS, CommonPathCapabilities.FS_APPEND, CommonPathCapabilities.FS_CONCAT,
        CommonPathCapabilities.FS_PERMISSIONS, CommonPathCapabilities.FS_SNAPSHOTS, CommonPathCapabilities.FS_TRUNCATE,
        CommonPathCapabilities.FS_XATTRS)) {
      require(fs.hasPathCapability(FILE, capability), capability + " is denied");
      require(FileContext.getFileContext(FILE.toUri(), conf).hasPathCapability(FILE, capability), capability + " is denied by FileContext");
    }
    for (String capability : List.of(
        CommonPathCapabilities.FS_SYMLINKS, CommonPathCapabilities.FS_PATHHANDLES, CommonPathCapabilities.FS_STORAGEPOLICY,
        CommonPathCapabilities.FS_MULTIPART_UPLOADER, CommonPathCapabilities.FS_LIST_CORRUPT_FILE_BLOCKS,
        CommonPathCapabilities.FS_CHECKSUMS, CommonPathCapabilities.LEASE_RECOVERABLE, "unknown")) {
      require(!fs.hasPathCapability(FILE, capability), capability + " is claimed");
    }
    requireEqual(null, fs.getDelegationToken("yarn"), "the delegation token");
  }

  private static void checkSettings(FileSystem fs, Configuration conf) throws IOException {
    requireEqual(null, fs.getFileChecksum(FILE), "the checksum by default");
    Map<String, String> invalid = Map.of("fs.cairn.timeout", "soon", "fs.cairn.checksum", "yes", "fs.cairn.block.size", "0");
    invalid.forEach((key, value) -> {
      Configuration changed = new Configuration(conf);
      changed.set(key, value);
      Exception error = requireThrows(IOException.class, key, () -> FileSystem.newInstance(URI.create("cairn:///"), changed));
      require(error.getMessage().contains(key), "the error does not name the setting: " + error);
    });
    Path rounded = new Path("/rounded");
    fs.create(rounded, false, 4096, (short) 10, (1 << 20) + 512).close();
    requireEqual(2L << 20, fs.getFileStatus(rounded).getBlockSize(), "a block size between two MiB");
    requireEqual((short) 3, fs.getFileStatus(rounded).getReplication(), "ten replicas on three chunkservers");
  }

  private static void checkReplication(FileSystem fs) throws IOException, InterruptedException {
    require(!fs.setReplication(FILE.getParent(), (short) 2), "a directory has a replication");
    require(fs.setReplication(FILE, (short) 2), "setReplication is refused");
    long deadline = System.nanoTime() + TimeUnit.MINUTES.toNanos(5);
    while (fs.getFileStatus(FILE).getReplication() != 2) {
      require(System.nanoTime() < deadline, "the replication does not change");
      Thread.sleep(100);
    }
  }
}
