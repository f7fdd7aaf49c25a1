package cairn.hadoop;

import cairn.hadoop.Failure.Kind;
import cairn.hadoop.Session.Purpose;
import java.io.IOException;
import org.apache.hadoop.fs.ContentSummary;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathIsNotDirectoryException;
import org.apache.hadoop.fs.RemoteIterator;

/**
 * Usage and quotas, in the units of HDFS. Its name quota includes the directory itself, and its space quota counts
 * replicas, so Cairn's limit on lengths is multiplied by the default replication.
 */
final class Quotas {
  private static final long NONE = -1;
  private static final long UNCHANGED = Long.MAX_VALUE;

  /** The totals of a file or a tree, without the directory at its top. */
  private static final class Usage {
    long bytes;
    long files;
    long directories;
    long replicatedBytes;

    void addFile(long length, short replication) {
      bytes += length;
      files++;
      replicatedBytes += length * replication;
    }
  }

  /** Cairn's limits of one directory. */
  private static final class Limits {
    long inodes = NONE;
    long bytes = NONE;
    long snapshots = NONE;
  }

  private final Session session;
  private final short replication;

  Quotas(Session session, short defaultReplication) {
    this.session = session;
    this.replication = defaultReplication;
  }

  ContentSummary summarize(Path path) throws IOException, Failure {
    Status top = session.target(Urls.toCairn(path), Purpose.READ);
    Usage usage = new Usage();
    Limits limits = new Limits();
    if (top.isDirectory()) {
      count(path, top, usage);
      usage.directories++;
      limits = limitsOf(top);
    } else {
      usage.addFile(top.length, top.replication);
    }
    ContentSummary.Builder summary =
        new ContentSummary.Builder().length(usage.bytes).fileCount(usage.files).directoryCount(usage.directories);
    summary.spaceConsumed(usage.replicatedBytes);
    summary.quota(limits.inodes < 0 ? NONE : Math.min(limits.inodes, Long.MAX_VALUE - 1) + 1);
    summary.spaceQuota(limits.bytes < 0 ? NONE : Math.min(limits.bytes, Long.MAX_VALUE / replication) * replication);
    return summary.build();
  }

  private void count(Path path, Status directory, Usage usage) throws IOException, Failure {
    try {
      Decoder input = new Decoder(session.call(directory.path, Purpose.READ, Native::usage));
      usage.bytes += input.readLong();
      usage.files += input.readLong();
      usage.directories += input.readLong();
      usage.replicatedBytes += input.readLong();
    } catch (Failure failure) {
      failure.rethrowUnless(Kind.USAGE_UNKNOWN);
      walk(path, usage);
    }
  }

  private void walk(Path directory, Usage usage) throws IOException, Failure {
    RemoteIterator<FileStatus> entries = Listing.open(session, directory, FileStatus.class, path -> true);
    while (entries.hasNext()) {
      FileStatus entry = entries.next();
      if (!entry.isDirectory()) {
        usage.addFile(entry.getLen(), entry.getReplication());
      } else if (session.entry(Urls.toCairn(entry.getPath()), Purpose.READ).isLink()) {
        usage.files++;
      } else {
        usage.directories++;
        walk(entry.getPath(), usage);
      }
    }
  }

  private Limits limitsOf(Status directory) throws Failure {
    Decoder input = new Decoder(session.call(directory.path, Purpose.READ, Native::quota));
    Limits limits = new Limits();
    limits.inodes = input.readLong();
    limits.bytes = input.readLong();
    limits.snapshots = input.readLong();
    return limits;
  }

  void set(Path path, long names, long space) throws IOException, Failure {
    if (names < 1 && names != NONE || space < NONE) {
      throw new IllegalArgumentException("invalid quotas: " + names + " names and " + space + " bytes");
    }
    Status directory = session.target(Urls.toCairn(path), Purpose.CHANGE);
    if (!directory.isDirectory()) {
      throw new PathIsNotDirectoryException(path.toString());
    }
    Limits old = limitsOf(directory);
    long inodes = names == UNCHANGED ? old.inodes : names == NONE ? NONE : names - 1;
    long bytes = space == UNCHANGED ? old.bytes : space == NONE ? NONE : space / replication;
    session.change(directory.path, (handle, name) -> Native.setQuota(handle, name, inodes, bytes, old.snapshots));
  }
}
