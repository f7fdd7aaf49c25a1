package cairn.hadoop;

import cairn.hadoop.Session.Purpose;
import java.io.ByteArrayOutputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.fs.permission.AclEntryScope;
import org.apache.hadoop.fs.permission.AclEntryType;
import org.apache.hadoop.fs.permission.AclStatus;
import org.apache.hadoop.fs.permission.FsAction;

/** Reads and changes ACLs. The format of their entries is defined in attributes.rs. */
final class Acls {
  interface Change {
    void applyTo(AclEditor editor) throws IOException;
  }

  /** The letters of Hadoop's enum constants, in their order. */
  private static final String SCOPES = "ad";
  private static final String TYPES = "ugmo";
  private static final int MAX_ATTEMPTS = 100;

  private final Session session;

  Acls(Session session) {
    this.session = session;
  }

  AclStatus status(String path) throws Failure {
    Decoder input = fetch(path, Purpose.READ);
    Status file = new Status(input);
    return new AclStatus.Builder()
        .owner(file.owner)
        .group(file.group)
        .setPermission(file.permission())
        .stickyBit(file.permission().getStickyBit())
        .addEntries(new AclEditor(decode(input)).entriesBeyondPermission())
        .build();
  }

  /** Starts again if another client changes the ACL meanwhile, so that neither change is lost. */
  void change(String path, Change change) throws IOException, Failure {
    for (int attempt = 1; ; attempt++) {
      Decoder input = fetch(path, Purpose.CHANGE);
      Status file = new Status(input);
      List<AclEntry> current = decode(input);
      AclEditor editor = new AclEditor(current);
      change.applyTo(editor);
      byte[] expected = encode(current);
      byte[] replacement = encode(editor.finish(file));
      try {
        session.handle.run(handle -> Native.replaceAcls(handle, file.node, expected, replacement));
        return;
      } catch (Failure failure) {
        if (failure.kind == Failure.Kind.INVALID_ARGUMENT) {
          throw HdfsExceptions.invalidAcl(failure.getMessage());
        }
        if (failure.kind != Failure.Kind.CHANGED || attempt == MAX_ATTEMPTS) {
          throw failure;
        }
      }
    }
  }

  private Decoder fetch(String path, Purpose purpose) throws Failure {
    return new Decoder(session.call(session.target(path, purpose).path, purpose, Native::acls));
  }

  private static List<AclEntry> decode(Decoder input) {
    List<AclEntry> entries = new ArrayList<>();
    while (input.hasMore()) {
      entries.add(new AclEntry.Builder()
          .setScope(AclEntryScope.values()[SCOPES.indexOf(input.readByte())])
          .setType(AclEntryType.values()[TYPES.indexOf(input.readByte())])
          .setPermission(FsAction.values()[input.readByte()])
          .setName(input.readString())
          .build());
    }
    return entries;
  }

  private static byte[] encode(List<AclEntry> entries) throws IOException {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    DataOutputStream output = new DataOutputStream(bytes);
    for (AclEntry entry : entries) {
      byte[] name = Names.encode(entry.getName() == null ? "" : entry.getName());
      output.writeByte(SCOPES.charAt(entry.getScope().ordinal()));
      output.writeByte(TYPES.charAt(entry.getType().ordinal()));
      output.writeByte(AclEditor.permissionOf(entry).ordinal());
      output.writeInt(name.length);
      output.write(name);
    }
    return bytes.toByteArray();
  }
}
