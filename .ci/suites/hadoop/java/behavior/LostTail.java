package behavior;

import static support.Checks.require;

import java.io.IOException;
import java.net.URI;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.stream.Collectors;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import support.Checks;

/** Kills all chunkservers of an open file. No call may then report a shorter file. Arguments: MASTER PID_OF_CHUNKSERVER... */
public final class LostTail {
  private static final int LENGTH = 7000;

  private LostTail() {}

  public static void main(String[] arguments) throws Exception {
    Configuration configuration = Checks.configuration(arguments[0]);
    configuration.set("fs.cairn.timeout", "30s");
    FileSystem fs = FileSystem.newInstance(URI.create("cairn://lost/"), configuration);
    Path directory = new Path("/logs");
    FSDataOutputStream writer = fs.create(new Path(directory, "open"));
    writer.write(new byte[LENGTH]);
    writer.hsync();
    for (int index = 1; index < arguments.length; index++) {
      Checks.signal("KILL", Long.parseLong(arguments[index]));
    }
    Map<String, Callable<Long>> lengths = Map.of(
        "listStatus", () -> fs.listStatus(directory)[0].getLen(),
        "listFiles", () -> fs.listFiles(directory, false).next().getLen(),
        "getContentSummary", () -> fs.getContentSummary(directory).getLength());
    // The calls wait for their timeouts together.
    Map<String, FutureTask<Long>> tasks =
        lengths.entrySet().stream().collect(Collectors.toMap(Map.Entry::getKey, call -> new FutureTask<>(call.getValue())));
    tasks.values().forEach(task -> new Thread(task).start());
    for (Map.Entry<String, FutureTask<Long>> task : tasks.entrySet()) {
      try {
        long length = task.getValue().get();
        require(length == LENGTH, task.getKey() + " reports " + length + " bytes");
      } catch (ExecutionException failed) {
        require(failed.getCause().getClass() == IOException.class, task.getKey() + " throws " + failed.getCause());
      }
    }
  }
}
