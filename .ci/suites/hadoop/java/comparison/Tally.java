package comparison;

import java.util.EnumMap;
import java.util.Map;
import java.util.TreeMap;

/** The counts and the differences of all rounds. */
final class Tally {
  private static final class Counts {
    int applied;
    int refused;
  }

  private final Map<String, Counts> operations = new TreeMap<>();
  private final Map<Rule, Integer> tolerated = new EnumMap<>(Rule.class);
  private int differences;

  synchronized void count(Operation operation, Operation.Outcome reference) {
    Counts counts = operations.computeIfAbsent(operation.kind(), kind -> new Counts());
    counts.applied++;
    counts.refused += reference.isRefusal() ? 1 : 0;
  }

  synchronized void tolerate(Rule rule) {
    tolerated.merge(rule, 1, Integer::sum);
  }

  synchronized void differ(String summary, String example) {
    System.out.println("DIFFERENT: " + summary + "\n" + example.indent(2).stripTrailing());
    differences++;
  }

  /** Returns whether the systems have agreed. */
  synchronized boolean print() {
    System.out.printf("%-24s %7s %7s%n", "operation", "applied", "refused");
    operations.forEach((kind, counts) -> System.out.printf("%-24s %7d %7d%n", kind, counts.applied, counts.refused));
    for (Rule rule : Rule.values()) {
      System.out.printf("tolerated %5d %s%n", tolerated.getOrDefault(rule, 0), rule);
    }
    int total = operations.values().stream().mapToInt(counts -> counts.applied).sum();
    System.out.println(total + " operations, " + differences + " differences");
    return total > 0 && differences == 0;
  }
}
