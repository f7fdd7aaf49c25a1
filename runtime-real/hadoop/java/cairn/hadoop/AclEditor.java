package cairn.hadoop;

import static org.apache.hadoop.fs.permission.AclEntryScope.ACCESS;
import static org.apache.hadoop.fs.permission.AclEntryScope.DEFAULT;
import static org.apache.hadoop.fs.permission.AclEntryType.GROUP;
import static org.apache.hadoop.fs.permission.AclEntryType.MASK;
import static org.apache.hadoop.fs.permission.AclEntryType.OTHER;
import static org.apache.hadoop.fs.permission.AclEntryType.USER;

import java.io.IOException;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.EnumSet;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import java.util.stream.Collectors;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.fs.permission.AclEntryScope;
import org.apache.hadoop.fs.permission.AclEntryType;
import org.apache.hadoop.fs.permission.FsAction;

/** Edits the complete entries of an access ACL and a default ACL, with the results of HDFS. */
final class AclEditor {
  /** Ignores permissions, so a set has one entry for each user or group. */
  private static final Comparator<AclEntry> ORDER = Comparator.comparing(AclEntry::getScope)
      .thenComparing(AclEntry::getType)
      .thenComparing(AclEntry::getName, Comparator.nullsFirst(Comparator.naturalOrder()));
  private static final AclEntryType[] REQUIRED = {USER, GROUP, OTHER};

  private final TreeSet<AclEntry> entries = new TreeSet<>(ORDER);
  private final Set<AclEntryScope> changed = EnumSet.noneOf(AclEntryScope.class);
  /** The scopes whose mask the caller has set or removed. */
  private final Set<AclEntryScope> explicitMasks = EnumSet.noneOf(AclEntryScope.class);

  AclEditor(List<AclEntry> current) {
    entries.addAll(current);
  }

  static FsAction permissionOf(AclEntry entry) {
    return entry.getPermission() == null ? FsAction.NONE : entry.getPermission();
  }

  /** Returns what the permission bits do not tell. With a mask, they lack the owning group's entry. */
  List<AclEntry> entriesBeyondPermission() {
    boolean hasMask = find(ACCESS, MASK) != null;
    return entries.stream()
        .filter(entry -> entry.getScope() == DEFAULT || entry.getName() != null || hasMask && entry.getType() == GROUP)
        .collect(Collectors.toList());
  }

  void modify(List<AclEntry> additions) throws IOException {
    Set<AclEntry> seen = new TreeSet<>(ORDER);
    for (AclEntry entry : additions) {
      if (!seen.add(entry)) {
        throw HdfsExceptions.invalidAcl(entry + " is given twice");
      }
      if (entry.getName() != null && (entry.getType() == MASK || entry.getType() == OTHER)) {
        throw HdfsExceptions.invalidAcl(entry + " must not have a name");
      }
      entries.remove(entry);
      entries.add(entry);
      record(entry);
    }
  }

  /** Replaces the scopes for which there are new entries. */
  void replace(List<AclEntry> replacements) throws IOException {
    replacements.forEach(replacement -> removeScope(replacement.getScope()));
    modify(replacements);
  }

  void remove(List<AclEntry> removals) {
    for (AclEntry entry : removals) {
      if (entries.remove(entry)) {
        record(entry);
      }
    }
  }

  void removeScope(AclEntryScope scope) {
    entries.removeIf(entry -> entry.getScope() == scope);
  }

  void removeExtended() {
    entries.removeIf(entry -> entry.getScope() == DEFAULT || entry.getName() != null || entry.getType() == MASK);
  }

  private void record(AclEntry entry) {
    changed.add(entry.getScope());
    if (entry.getType() == MASK) {
      explicitMasks.add(entry.getScope());
    }
  }

  /** Completes and validates the entries. */
  List<AclEntry> finish(Status file) throws IOException {
    for (AclEntryType type : REQUIRED) {
      if (find(ACCESS, type) == null) {
        throw HdfsExceptions.invalidAcl("it needs entries for the owner, the group and others");
      }
    }
    updateMask(ACCESS);
    if (entries.stream().noneMatch(entry -> entry.getScope() == DEFAULT && entry.getType() != MASK)) {
      removeScope(DEFAULT);
    } else if (file.isDirectory()) {
      // An entry that exists is kept.
      for (AclEntryType type : REQUIRED) {
        entries.add(unnamed(DEFAULT, type, permissionOf(find(ACCESS, type))));
      }
      updateMask(DEFAULT);
    } else {
      throw HdfsExceptions.invalidAcl("only a directory can have a default ACL");
    }
    return new ArrayList<>(entries);
  }

  private void updateMask(AclEntryScope scope) throws IOException {
    boolean hasMask = find(scope, MASK) != null;
    boolean needsMask = entries.stream().anyMatch(entry -> entry.getScope() == scope && entry.getName() != null);
    if (explicitMasks.contains(scope)) {
      if (needsMask && !hasMask) {
        throw HdfsExceptions.invalidAcl("it needs a mask while it names users or groups");
      }
    } else if (changed.contains(scope) && (hasMask || needsMask)) {
      FsAction union = entries.stream()
          .filter(entry -> entry.getScope() == scope && (entry.getName() != null || entry.getType() == GROUP))
          .map(AclEditor::permissionOf)
          .reduce(FsAction.NONE, FsAction::or);
      AclEntry mask = unnamed(scope, MASK, union);
      entries.remove(mask);
      entries.add(mask);
    }
  }

  private AclEntry find(AclEntryScope scope, AclEntryType type) {
    AclEntry key = unnamed(scope, type, FsAction.NONE);
    return entries.contains(key) ? entries.floor(key) : null;
  }

  private static AclEntry unnamed(AclEntryScope scope, AclEntryType type, FsAction permission) {
    return new AclEntry.Builder().setScope(scope).setType(type).setPermission(permission).build();
  }
}
