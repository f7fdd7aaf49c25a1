package cairn.hadoop;

import org.apache.hadoop.fs.FsStatus;

/** The live chunkservers: their number and their raw capacity. */
final class Space {
  private final long capacity;
  private final long free;
  final long servers;

  Space(Session session) throws Failure {
    Decoder input = new Decoder(session.handle.call(Native::space));
    capacity = input.readLong();
    free = input.readLong();
    servers = input.readLong();
  }

  FsStatus toHadoop() {
    return new FsStatus(capacity, capacity - free, free);
  }
}
