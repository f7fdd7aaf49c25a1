package support;

import java.io.IOException;
import java.util.Objects;
import org.apache.hadoop.conf.Configuration;

/** Assertions, and what else several programs need. */
public final class Checks {
  /** A call whose exception is the subject of a check. */
  public interface Call {
    void run() throws Exception;
  }

  private Checks() {}

  public static Configuration configuration(String masters) {
    Configuration conf = new Configuration();
    conf.set("fs.cairn.masters", masters);
    conf.set("fs.AbstractFileSystem.cairn.impl", "cairn.hadoop.CairnFs");
    // After a failed check, closing could wait for a cluster that is gone.
    conf.setBoolean("fs.automatic.close", false);
    return conf;
  }

  public static void require(boolean holds, String what) {
    if (!holds) {
      throw new AssertionError(what);
    }
  }

  public static void requireEqual(Object expected, Object actual, String what) {
    require(Objects.equals(expected, actual), what + " is " + actual + " instead of " + expected);
  }

  /** Requires exactly this class, because callers take the subclasses of IOException for answers. */
  public static Exception requireThrows(Class<? extends Exception> expected, String what, Call call) {
    try {
      call.run();
    } catch (Exception error) {
      if (error.getClass() != expected) {
        throw new AssertionError(what + " has thrown " + error + " instead of " + expected.getSimpleName(), error);
      }
      return error;
    }
    throw new AssertionError(what + " has returned instead of throwing " + expected.getSimpleName());
  }

  public static void signal(String name, long pid) throws IOException, InterruptedException {
    requireEqual(0, new ProcessBuilder("sh", "-c", "kill -" + name + " " + pid).inheritIO().start().waitFor(), "the status of kill");
  }
}
