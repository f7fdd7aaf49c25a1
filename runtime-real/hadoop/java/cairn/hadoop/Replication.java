package cairn.hadoop;

/** Converts the replication that a Hadoop program requests into one that the cluster can provide. */
final class Replication {
  private static final int MAX = 8;

  private final Session session;
  private final short hadoopDefault;

  Replication(Session session, short hadoopDefault) {
    this.session = session;
    this.hadoopDefault = hadoopDefault;
  }

  /** Hadoop's default becomes 0, so that the storage class applies. */
  int ofNewFile(short requested) throws Failure {
    return requested == hadoopDefault ? 0 : limit(requested);
  }

  /** MapReduce requests ten replicas of a job's files in any cluster, but Cairn writes only with a quorum of them. */
  int limit(short requested) throws Failure {
    if (requested < 1) {
      throw new Failure(Failure.Kind.INVALID_ARGUMENT, "the replication must be at least 1, not " + requested);
    }
    long possible = requested <= hadoopDefault ? requested : Math.max(hadoopDefault, new Space(session).servers);
    return (int) Math.min(Math.min(requested, possible), MAX);
  }
}
