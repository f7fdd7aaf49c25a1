package comparison;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.function.Supplier;
import org.apache.hadoop.fs.FileStatus;

/** Draws the operations of a round. Each round has only some features, so that the others get deeper. */
final class Generator {
  record Step(Operation operation, String user, boolean mayChange) {}

  private enum Effect {
    READS,
    CHANGES,
    CHANGES_MODE,
    /** A change that mostly the superuser makes. */
    ADMINISTERS
  }

  /** The supplier returns null if the operation does not fit the state. */
  private record Source(Effect effect, Supplier<Operation> supplier) {}

  private final Choices choose;
  private final Writes writes;
  private final List<Source> sources = new ArrayList<>();
  

  Generator(Choices choose) {
    this.choose = choose;
    writes = new Writes(choose);
    Reads reads = new Reads(choose);
    Namespace namespace = new Namespace(choose);
    Attributes attributes = new Attributes(choose);
    add(14, Effect.CHANGES, writes::create);
    add(5, Effect.CHANGES, writes::append);
    add(10, Effect.CHANGES, writes::continueWriter);
    add(2, Effect.CHANGES, writes::recoverLease);
    add(2, Effect.CHANGES, writes::truncate);
    add(3, Effect.CHANGES, writes::concat);
    add(6, Effect.CHANGES, namespace::mkdir);
    add(10, Effect.CHANGES, namespace::rename);
    add(4, Effect.CHANGES, namespace::delete);
    add(12, Effect.READS, reads::read);
    add(4, Effect.READS, reads::locate);
    add(8, Effect.READS, reads::inspect);
    add(8, Effect.READS, reads::list);
    add(1, Effect.READS, attributes::setTimes);
    if (choose.restrictsAccess) {
      add(5, Effect.CHANGES_MODE, attributes::setPermission);
      add(2, Effect.ADMINISTERS, attributes::setOwner);
      add(3, Effect.READS, attributes::access);
      if (choose.percent(60)) {
        add(10, Effect.CHANGES_MODE, attributes::changeAcl);
        add(3, Effect.READS, attributes::readAcl);
      }
    }
    if (choose.percent(50)) {
      add(6, Effect.CHANGES, attributes::changeXattr);
      add(4, Effect.READS, attributes::readXattrs);
    }
    if (choose.hasSnapshots) {
      add(6, Effect.CHANGES, namespace::snapshot);
    }
    if (choose.hasQuotas) {
      add(5, Effect.ADMINISTERS, namespace::setQuota);
    }
  }

  private void add(int weight, Effect effect, Supplier<Operation> supplier) {
    sources.addAll(Collections.nCopies(weight, new Source(effect, supplier)));
  }

  Step next(int number) {
    writes.nextWriter = number;
    while (true) {
      Source source = choose.oneOf(sources);
      Operation operation = source.supplier().get();
      if (operation != null) {
        return new Step(operation, userFor(operation, source.effect()), source.effect() != Effect.READS);
      }
    }
  }

  private String userFor(Operation operation, Effect effect) {
    if (effect == Effect.ADMINISTERS && choose.percent(60)) {
      return Side.SUPERUSER;
    }
    FileStatus subject = choose.state.status(operation.names().get(0));
    // In Cairn, an owner outside a directory's group would clear the bit that passes the group on.
    if (effect == Effect.CHANGES_MODE && subject != null && subject.isDirectory() && !subject.getOwner().equals(subject.getGroup())) {
      return Side.SUPERUSER;
    }
    if (choose.percent(50)) {
      return subject != null && Side.USERS.contains(subject.getOwner()) ? subject.getOwner() : Side.USERS.get(0);
    }
    return choose.oneOf(Side.USERS);
  }
}
