package cairn.hadoop;

import java.io.IOException;
import java.util.Arrays;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.permission.FsPermission;

/** What the connector reads from Hadoop's configuration. A string is null if it is not set. */
final class Settings {
  static final String NATIVE_DIRECTORY = "fs.cairn.native.dir";
  private static final String MASTERS = "fs.cairn.masters";
  private static final String IDENTITY = "fs.cairn.identity";
  private static final String HOST = "fs.cairn.host";
  private static final String TIMEOUT = "fs.cairn.timeout";
  private static final String LOCAL_WRITES = "fs.cairn.local.writes";
  private static final String CHECKSUM = "fs.cairn.checksum";
  private static final String BLOCK_SIZE = "fs.cairn.block.size";
  private static final String REPLICATION = "dfs.replication";

  private static final long MIB = 1 << 20;
  private static final long MAX_BLOCK_SIZE = 1 << 30;
  private static final long DEFAULT_BLOCK_SIZE = 64 * MIB;

  final String nativeDirectory;
  final String masters;
  final String identity;
  final String host;
  /** 0 if it is not set. */
  final long timeoutMs;
  final boolean localWrites;
  final boolean checksums;
  final FsPermission umask;
  final short defaultReplication;
  final long defaultBlockSize;
  private final boolean isBlockSizeSet;

  /** {@code namedMaster} is the master that the URL names, or null. */
  Settings(Configuration conf, String namedMaster) throws IOException {
    String directory = text(conf, NATIVE_DIRECTORY);
    nativeDirectory = directory == null ? System.getProperty("java.io.tmpdir") : directory;
    // If the URL names one of the configured masters, the others serve while it is down.
    boolean isConfiguredCluster =
        namedMaster == null || Arrays.asList(conf.getTrimmedStrings(MASTERS)).contains(namedMaster);
    masters = isConfiguredCluster ? text(conf, MASTERS) : namedMaster;
    identity = text(conf, IDENTITY);
    host = text(conf, HOST);
    timeoutMs = positive(conf, TIMEOUT, 0, "a time such as 30s",
        () -> conf.getTimeDuration(TIMEOUT, 0, TimeUnit.SECONDS, TimeUnit.MILLISECONDS));
    localWrites = flag(conf, LOCAL_WRITES, true);
    checksums = flag(conf, CHECKSUM, false);
    umask = FsPermission.getUMask(conf);
    defaultReplication = (short) positive(conf, REPLICATION, 3, "a number", () -> conf.getInt(REPLICATION, 0));
    isBlockSizeSet = text(conf, BLOCK_SIZE) != null;
    defaultBlockSize = roundBlockSize(
        positive(conf, BLOCK_SIZE, DEFAULT_BLOCK_SIZE, "a size such as 128m", () -> conf.getLongBytes(BLOCK_SIZE, 0)));
  }

  /** Returns the chunk size of a new file, or 0 for the cluster's. */
  long chunkBytesFor(long blockSize) {
    return blockSize == defaultBlockSize && !isBlockSizeSet ? 0 : roundBlockSize(blockSize);
  }

  private static long roundBlockSize(long blockSize) {
    long limited = Math.max(MIB, Math.min(blockSize, MAX_BLOCK_SIZE));
    return (limited + MIB - 1) / MIB * MIB;
  }

  private static String text(Configuration conf, String key) {
    String value = conf.getTrimmed(key, "");
    return value.isEmpty() ? null : value;
  }

  /** Hadoop's own getter would take a misspelled value for the default. */
  private static boolean flag(Configuration conf, String key, boolean fallback) throws IOException {
    String value = text(conf, key);
    if (value == null) {
      return fallback;
    }
    if (!value.equalsIgnoreCase("true") && !value.equalsIgnoreCase("false")) {
      throw invalid(conf, key, "true or false");
    }
    return Boolean.parseBoolean(value);
  }

  private static long positive(Configuration conf, String key, long fallback, String expected, LongSupplier parser)
      throws IOException {
    if (text(conf, key) == null) {
      return fallback;
    }
    long value;
    try {
      value = parser.getAsLong();
    } catch (IllegalArgumentException error) {
      throw invalid(conf, key, expected);
    }
    if (value <= 0) {
      throw invalid(conf, key, expected + ", above zero");
    }
    return value;
  }

  private static IOException invalid(Configuration conf, String key, String expected) {
    return new IOException(key + " is \"" + conf.get(key) + "\", but must be " + expected);
  }
}
