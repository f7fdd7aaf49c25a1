package comparison;

import comparison.Operation.Outcome;
import java.io.IOException;
import java.io.PrintWriter;
import java.util.ArrayList;
import java.util.List;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DistributedFileSystem;

/** A sequence of operations in a new directory. It ends early if the trees differ, and writes NAME.trace. */
final class Round {
  /** The statuses are compared after every change, and contents and attributes at this interval. */
  private static final int FULL_TREE_INTERVAL = 50;

  private final String name;
  private final Side hdfs;
  private final Side cairn;
  private final Tally tally;
  private final State state;
  private final Generator generator;
  private final List<String> trace = new ArrayList<>();
  private String lastStep = "setup";

  Round(String name, Side hdfs, Side cairn, Choices choose, Tally tally) {
    this.name = name;
    this.hdfs = hdfs;
    this.cairn = cairn;
    this.tally = tally;
    state = choose.state;
    generator = new Generator(choose);
  }

  void run(int count) throws IOException {
    prepare();
    boolean treesAgree = true;
    for (int number = 1; number <= count && treesAgree; number++) {
      Generator.Step step = generator.next(number);
      lastStep = step.user() + ": " + step.operation();
      boolean haveBothRefused = compare(step.operation(), step.user());
      // A side effect of a refused change shows in the next tree.
      if (step.mayChange() && !haveBothRefused) {
        treesAgree = settle() && compareTrees("statuses after " + step.operation().kind(), Views.Depth.STATUSES);
      }
      if (treesAgree && (number % FULL_TREE_INTERVAL == 0 || number == count)) {
        treesAgree = compareTrees("tree", Views.Depth.EVERYTHING);
      }
    }
    try (PrintWriter file = new PrintWriter(name + ".trace")) {
      trace.forEach(file::println);
    }
  }

  private void prepare() throws IOException {
    for (Side side : List.of(hdfs, cairn)) {
      FileSystem fs = side.client(Side.SUPERUSER).fs();
      fs.mkdirs(side.root);
      fs.setPermission(side.root.getParent(), new FsPermission("755"));
      fs.setOwner(side.root, Side.USERS.get(0), Side.USERS.get(0));
      fs.setPermission(side.root, new FsPermission("777"));
    }
    ((DistributedFileSystem) hdfs.client(Side.SUPERUSER).fs()).allowSnapshot(hdfs.root);
    state.refresh();
  }

  /** Continues each writer that has just lost its file. Returns false if the systems have different writers. */
  private boolean settle() throws IOException {
    if (!hdfs.writers.keySet().equals(cairn.writers.keySet())) {
      tally.differ("open files", name + ", " + lastStep);
      return false;
    }
    state.refresh();
    for (int writer : state.displacedWriters()) {
      compare(Operation.change(Rule.DISPLACED, "", writer, client -> {
        FSDataOutputStream output = client.side().writers.remove(writer);
        // HDFS accepts data for a deleted file for a while, so only `close` must fail in both systems.
        try {
          output.write(1);
          output.hsync();
        } finally {
          output.close();
        }
      }), Side.SUPERUSER);
    }
    return true;
  }

  /** Returns whether both systems have refused. */
  private boolean compare(Operation operation, String user) {
    Outcome expected = operation.apply(hdfs.client(user));
    Outcome actual = operation.apply(cairn.client(user));
    trace.add(user + ": " + operation + " -> " + expected + (expected.text().equals(actual.text()) ? "" : " | " + actual));
    tally.count(operation, expected);
    judge(new Rule.Case(operation, user, expected, actual, state, hdfs, cairn));
    return expected.isRefusal() && actual.isRefusal();
  }

  private boolean compareTrees(String kind, Views.Depth depth) {
    Operation view = Operation.of(kind, "", "", client -> new Views(client, state).tree(depth));
    Outcome expected = view.apply(hdfs.client(Side.SUPERUSER));
    Outcome actual = view.apply(cairn.client(Side.SUPERUSER));
    if (expected.error() != null) {
      tally.differ("HDFS cannot read its tree", name + ", " + lastStep + ": " + expected);
      return false;
    }
    return judge(new Rule.Case(view, Side.SUPERUSER, expected, actual, state, hdfs, cairn));
  }

  private boolean judge(Rule.Case given) {
    if (given.expected().text().equals(given.actual().text())) {
      return true;
    }
    for (Rule rule : Rule.values()) {
      if (rule.covers(given)) {
        tally.tolerate(rule);
        return true;
      }
    }
    tally.differ(
        given.operation().kind() + ": " + summarize(given.expected()) + " in HDFS, " + summarize(given.actual()) + " in Cairn",
        name + ", " + lastStep + "\n  HDFS:  " + linesOnlyIn(given.expected(), given.actual())
            + "\n  Cairn: " + linesOnlyIn(given.actual(), given.expected()));
    return false;
  }

  private static String summarize(Outcome outcome) {
    return outcome.isRefusal() ? outcome.text() : "a result";
  }

  private static List<String> linesOnlyIn(Outcome one, Outcome other) {
    List<String> common = other.toString().lines().toList();
    return one.toString().lines().filter(line -> !common.contains(line)).limit(3).toList();
  }
}
