package cairn.hadoop;

import java.lang.ref.PhantomReference;
import java.lang.ref.Reference;
import java.lang.ref.ReferenceQueue;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Owns a native object. Hadoop has no way to close a listing or an AbstractFileSystem, so each new handle releases
 * those that the garbage collector has found.
 */
final class Handle {
  interface Call<T> {
    T run(long handle) throws Failure;
  }

  interface Action {
    void run(long handle) throws Failure;
  }

  private static final ReferenceQueue<Handle> ABANDONED = new ReferenceQueue<>();
  private static final Set<Registration> OPEN = ConcurrentHashMap.newKeySet();

  private final Registration registration;
  /** Written after each call, which keeps this object reachable until then. Java 8 has no reachabilityFence. */
  private volatile boolean wasUsed;

  Handle(long number) {
    registration = new Registration(this, number);
    OPEN.add(registration);
    for (Reference<?> found = ABANDONED.poll(); found != null; found = ABANDONED.poll()) {
      ((Registration) found).release();
    }
  }

  <T> T call(Call<T> call) throws Failure {
    // The library checks only during long waits.
    if (Native.isInterrupted()) {
      throw new Failure(Failure.Kind.INTERRUPTED, "interrupted");
    }
    return callWithoutWaiting(call);
  }

  /** Makes a call that needs no server, even on an interrupted thread. */
  <T> T callWithoutWaiting(Call<T> call) throws Failure {
    try {
      return call.run(registration.number);
    } finally {
      wasUsed = true;
    }
  }

  void run(Action action) throws Failure {
    call(handle -> {
      action.run(handle);
      return null;
    });
  }

  void release() {
    registration.release();
  }

  private static final class Registration extends PhantomReference<Handle> {
    final long number;

    Registration(Handle handle, long number) {
      super(handle, ABANDONED);
      this.number = number;
    }

    void release() {
      if (OPEN.remove(this)) {
        Native.release(number);
      }
    }
  }
}
