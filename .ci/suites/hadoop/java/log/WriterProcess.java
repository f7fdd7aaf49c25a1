package log;

import static support.Checks.require;

import java.io.BufferedReader;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import support.Checks;

/** A JVM that runs {@link Writer}. */
final class WriterProcess {
  private final Process process;
  private final BufferedReader output;
  private long acknowledged;

  WriterProcess(String masters) throws IOException {
    // A stopped process would otherwise outlive a failed test.
    List<String> command = new ArrayList<>(List.of("setpriv", "--pdeathsig", "KILL", System.getProperty("java.home") + "/bin/java"));
    command.addAll(ManagementFactory.getRuntimeMXBean().getInputArguments());
    command.addAll(List.of("-cp", System.getProperty("java.class.path"), Writer.class.getName(), masters));
    process = new ProcessBuilder(command).redirectErrorStream(true).start();
    output = process.inputReader(StandardCharsets.UTF_8);
  }

  /** Returns when the log exists and has at least this many records. */
  void begin(long seed, int records) throws IOException {
    process.getOutputStream().write((seed + "\n").getBytes(StandardCharsets.UTF_8));
    process.getOutputStream().flush();
    for (int i = 0; i <= records; i++) {
      require(next() == Event.ACKNOWLEDGED, "a writer has ended without a fault");
    }
  }

  void signal(String name) throws IOException, InterruptedException {
    Checks.signal(name, process.pid());
  }

  enum Event {
    ACKNOWLEDGED,
    FAILED,
    EXITED
  }

  /** Reads until the writer ends. No acknowledgement, before or after the recovery, may exceed the recovered length. */
  long awaitEnd(Event expected, long recoveredLength) throws IOException {
    Event event;
    do {
      require(acknowledged <= recoveredLength, acknowledged + " bytes were acknowledged, but " + recoveredLength + " recovered");
      event = next();
    } while (event == Event.ACKNOWLEDGED);
    Checks.requireEqual(expected, event, "the end of the old writer");
    return acknowledged;
  }

  private Event next() throws IOException {
    for (String line = output.readLine(); line != null; line = output.readLine()) {
      if (line.startsWith(Writer.ACKNOWLEDGED)) {
        acknowledged = Long.parseLong(line.substring(Writer.ACKNOWLEDGED.length()));
        return Event.ACKNOWLEDGED;
      }
      if (line.equals(Writer.FAILED)) {
        return Event.FAILED;
      }
      System.out.println(line);
    }
    return Event.EXITED;
  }
}
