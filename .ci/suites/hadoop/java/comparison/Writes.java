package comparison;

import static comparison.Choices.MIB;
import static org.apache.hadoop.fs.CreateFlag.APPEND;
import static org.apache.hadoop.fs.CreateFlag.CREATE;
import static org.apache.hadoop.fs.CreateFlag.OVERWRITE;

import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.EnumSet;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.LeaseRecoverable;
import org.apache.hadoop.fs.Options.ChecksumOpt;
import org.apache.hadoop.fs.Options.CreateOpts;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.util.DataChecksum;

/** Operations that change the contents of files. */
final class Writes {
  private static final int MAX_WRITERS = 4;
  private static final int BUFFER_BYTES = 4096;
  /** Neither system sends this little of a new file before a flush. When they send more is not specified. */
  private static final int UNSENT_BYTES = 500;
  private static final List<EnumSet<CreateFlag>> FLAGS = List.of(
      EnumSet.of(CREATE), EnumSet.of(CREATE), EnumSet.of(CREATE, OVERWRITE), EnumSet.of(OVERWRITE), EnumSet.of(CREATE, APPEND));

  private enum Api {
    CREATE,
    CREATE_NON_RECURSIVE,
    BUILDER,
    CONTEXT
  }

  private enum Ending {
    CLOSE,
    HFLUSH,
    HSYNC,
    NONE
  }

  int nextWriter;
  private final Choices choose;
  private final State state;

  Writes(Choices choose) {
    this.choose = choose;
    state = choose.state;
  }

  Operation create() {
    String name = choose.orInSnapshot(choose.percent(75) ? choose.fresh() : choose.entry(), 3);
    // HDFS would give the new parents the ancestor's permissions without its sticky bit.
    if (!state.hasParent(name) && state.nearestAncestor(name).getPermission().getStickyBit()) {
      return null;
    }
    Api api = choose.percent(50) ? Api.CREATE : choose.oneOf(List.of(Api.values()));
    // Only FileContext appends through `create`. The FileSystem of HDFS ignores that flag.
    EnumSet<CreateFlag> flags = choose.oneOf(api == Api.CONTEXT ? FLAGS : FLAGS.subList(0, FLAGS.size() - 1));
    FsPermission permission = choose.permission();
    boolean withParents = choose.percent(60);
    long blockSize = choose.percent(90) ? MIB : 2 * MIB;
    short replication = (short) (choose.percent(90) ? 3 : 2);
    byte[] data = choose.data();
    boolean isNew = state.status(name) == null;
    Ending ending = isNew && data.length <= UNSENT_BYTES && mayStayOpen() && choose.percent(40) ? Ending.NONE : ending();
    int writer = nextWriter;
    String details = api + " " + flags + " " + permission + " " + withParents + " " + data.length + " " + ending;
    return Operation.of("create", name, details, client -> {
      Path path = client.path(name);
      boolean overwrite = flags.contains(OVERWRITE);
      FSDataOutputStream output = switch (api) {
        case CREATE -> client.fs().create(path, permission, overwrite, BUFFER_BYTES, replication, blockSize, null);
        case CREATE_NON_RECURSIVE ->
            client.fs().createNonRecursive(path, permission, flags.clone(), BUFFER_BYTES, replication, blockSize, null);
        case BUILDER -> client.fs().createFile(path).permission(permission).overwrite(overwrite).recursive().build();
        case CONTEXT -> client.context().create(
            path, flags.clone(), CreateOpts.perms(permission), CreateOpts.blockSize(blockSize), CreateOpts.repFac(replication),
            CreateOpts.checksumParam(new ChecksumOpt(DataChecksum.Type.CRC32, 512)),
            withParents ? CreateOpts.createParent() : CreateOpts.donotCreateParent());
      };
      String result = write(client, writer, output, data, ending);
      return isNew && ending == Ending.CLOSE ? result + " " + boundaries(client.side(), path) : result;
    });
  }

  private static List<String> boundaries(Side side, Path path) throws IOException {
    return Arrays.stream(side.client(Side.SUPERUSER).fs().getFileBlockLocations(path, 0, Integer.MAX_VALUE))
        .map(block -> block.getOffset() + "+" + block.getLength())
        .toList();
  }

  Operation append() {
    String name = choose.orInSnapshot(choose.file(), 3);
    byte[] data = choose.data();
    Ending ending = ending();
    int writer = nextWriter;
    return Operation.of(state.isOpen(name) ? "append to open file" : "append", name, data.length + " " + ending,
        client -> write(client, writer, client.fs().append(client.path(name)), data, ending));
  }

  Operation continueWriter() {
    if (state.writers().isEmpty()) {
      return null;
    }
    int writer = choose.oneOf(state.writers());
    byte[] data = choose.data();
    Ending ending = choose.oneOf(List.of(Ending.CLOSE, Ending.HFLUSH, Ending.HFLUSH, Ending.HSYNC));
    return Operation.of("write", state.nameOf(writer), data.length + " " + ending,
        client -> write(client, writer, client.side().writers.remove(writer), data, ending));
  }

  private boolean mayStayOpen() {
    return state.writers().size() < MAX_WRITERS;
  }

  private Ending ending() {
    return mayStayOpen() && choose.percent(35) ? choose.oneOf(List.of(Ending.HFLUSH, Ending.HSYNC)) : Ending.CLOSE;
  }

  private static String write(Side.Client client, int writer, FSDataOutputStream output, byte[] data, Ending ending)
      throws IOException {
    long start = output.getPos();
    int singles = Math.min(data.length, 3);
    for (int i = 0; i < singles; i++) {
      output.write(data[i]);
    }
    output.write(data, singles, data.length - singles);
    String positions = start + " to " + output.getPos();
    switch (ending) {
      case CLOSE -> output.close();
      case HFLUSH -> output.hflush();
      case HSYNC -> output.hsync();
      case NONE -> output.flush();
    }
    if (ending != Ending.CLOSE) {
      client.side().writers.put(writer, output);
    }
    return positions;
  }

  Operation recoverLease() {
    String name = choose.percent(50) && !state.writers().isEmpty() ? state.nameOf(choose.oneOf(state.writers())) : choose.file();
    return Operation.change(state.isOpen(name) ? "recover open file" : "recoverLease", name, "", client -> {
      if (!((LeaseRecoverable) client.fs()).recoverLease(client.path(name))) {
        awaitClosed(client, name);
      }
    });
  }

  Operation truncate() {
    String name = choose.orInSnapshot(choose.file(), 3);
    long length = choose.offsetIn(name) + (choose.percent(10) ? 5000 : 0);
    return Operation.change("truncate", name, length, client -> {
      if (!client.fs().truncate(client.path(name), length)) {
        awaitClosed(client, name);
      }
    });
  }

  /** HDFS returns false while it recovers the last block. */
  private static void awaitClosed(Side.Client client, String name) throws IOException, InterruptedException {
    LeaseRecoverable fs = (LeaseRecoverable) client.side().client(Side.SUPERUSER).fs();
    long deadline = System.nanoTime() + TimeUnit.MINUTES.toNanos(5);
    while (!fs.isFileClosed(client.path(name))) {
      if (System.nanoTime() > deadline) {
        throw new IllegalStateException(name + " stays open");
      }
      Thread.sleep(200);
    }
  }

  Operation concat() {
    // HDFS cannot concatenate files that a snapshot holds, but Cairn can.
    if (!state.snapshots().isEmpty()) {
      return null;
    }
    String target = choose.file();
    FileStatus status = state.status(target);
    List<String> siblings = state.names(other -> status != null && other.isFile() && !other.equals(status)
        && other.getPath().getParent().equals(status.getPath().getParent()));
    if (siblings.isEmpty() && choose.percent(80)) {
      return null;
    }
    List<String> names = new ArrayList<>(List.of(target));
    for (int left = choose.oneOf(List.of(0, 1, 1, 1, 1, 1, 2, 2)); left > 0; left--) {
      names.add(!siblings.isEmpty() && choose.percent(90) ? choose.oneOf(siblings) : choose.entry());
    }
    return new Operation("concat", names, "", client -> {
      client.fs().concat(client.path(target), names.stream().skip(1).map(client::path).toArray(Path[]::new));
      return "done";
    });
  }
}
