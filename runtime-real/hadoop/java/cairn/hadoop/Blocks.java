package cairn.hadoop;

import java.net.InetAddress;
import java.net.UnknownHostException;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Pattern;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.net.NetworkTopology;

/** Block locations, in the form that schedulers expect. */
final class Blocks {
  static final BlockLocation[] NONE = {};

  private static final Pattern IP_ADDRESS = Pattern.compile("\\d+(\\.\\d+){3}|.*:.*");
  /** Schedulers compare host names as strings, so a chunkserver's must not vary with the state of DNS. */
  private static final Map<String, String> HOST_NAMES = new ConcurrentHashMap<>();

  private Blocks() {}

  /** Returns the blocks that overlap a range. As in HDFS, an empty range selects the block that contains it. */
  static BlockLocation[] locate(Session session, String path, long start, long length) throws Failure {
    long end = start + Math.min(Math.max(length, 1), Long.MAX_VALUE - start);
    return decode(new Decoder(
        session.call(path, Session.Purpose.READ, (handle, name) -> Native.locations(handle, name, start, end))));
  }

  static BlockLocation[] decode(Decoder input) {
    BlockLocation[] blocks = new BlockLocation[input.readInt()];
    for (int i = 0; i < blocks.length; i++) {
      blocks[i] = decodeBlock(input);
    }
    return blocks;
  }

  private static BlockLocation decodeBlock(Decoder input) {
    long offset = input.readLong();
    long length = input.readLong();
    int replicas = input.readInt();
    String[] hosts = new String[replicas];
    String[] addresses = new String[replicas];
    String[] topology = new String[replicas];
    for (int i = 0; i < replicas; i++) {
      hosts[i] = HOST_NAMES.computeIfAbsent(input.readSymbol(), Blocks::resolve);
      addresses[i] = input.readSymbol();
      topology[i] = rackPath(input.readSymbol()) + "/" + addresses[i];
    }
    return new BlockLocation(addresses, hosts, topology, offset, length);
  }

  private static String rackPath(String rack) {
    if (rack.isEmpty()) {
      return NetworkTopology.DEFAULT_RACK;
    }
    return rack.startsWith("/") ? rack : "/" + rack;
  }

  /** Returns the name of an IP address, if it has one. A loopback address stays, because Spark ignores localhost. */
  private static String resolve(String host) {
    if (!IP_ADDRESS.matcher(host).matches()) {
      return host;
    }
    try {
      InetAddress address = InetAddress.getByName(host);
      return address.isLoopbackAddress() ? host : address.getCanonicalHostName();
    } catch (UnknownHostException error) {
      return host;
    }
  }
}
