package comparison;

import java.util.List;
import java.util.concurrent.ExecutionException;
import org.apache.hadoop.ipc.RemoteException;

/** A step that is applied to both systems. All its random choices are made before. */
record Operation(String kind, List<String> names, String details, Action action) {
  interface Action {
    Object run(Side.Client client) throws Exception;
  }

  interface Change {
    void run(Side.Client client) throws Exception;
  }

  /** Only {@code text} is compared. It is the result, or the exception's class. */
  record Outcome(String text, Exception error) {
    static final String REMOTE = "remote ";

    boolean isRefusal() {
      return error != null || text.equals("false");
    }

    boolean is(String... texts) {
      return List.of(texts).contains(text);
    }

    @Override
    public String toString() {
      return error == null ? text : text + " (" + String.valueOf(error.getMessage()).lines().findFirst().orElse("") + ")";
    }
  }

  static Operation of(String kind, String name, Object details, Action action) {
    return new Operation(kind, List.of(name), details.toString(), action);
  }

  static Operation change(String kind, String name, Object details, Change change) {
    return of(kind, name, details, client -> {
      change.run(client);
      return "done";
    });
  }

  Outcome apply(Side.Client client) {
    try {
      return new Outcome(String.valueOf(action.run(client)), null);
    } catch (Exception error) {
      return new Outcome(classOf(error), error);
    }
  }

  static String classOf(Throwable error) {
    if (error instanceof ExecutionException) {
      return classOf(error.getCause());
    }
    if (error instanceof RemoteException remote) {
      return Outcome.REMOTE + remote.getClassName().replaceAll(".*[.$]", "");
    }
    return error.getClass().getSimpleName();
  }

  @Override
  public String toString() {
    return kind + " " + names + " " + details;
  }
}
