package cairn.hadoop;

import cairn.hadoop.Failure.Kind;
import cairn.hadoop.Session.Purpose;
import java.io.IOException;
import java.util.EnumSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import org.apache.hadoop.HadoopIllegalArgumentException;
import org.apache.hadoop.fs.XAttrSetFlag;

/** Extended attributes. As in HDFS, only the namespaces {@code user} and {@code trusted} are accessible. */
final class Xattrs {
  private final Session session;

  Xattrs(Session session) {
    this.session = session;
  }

  Map<String, byte[]> getAll(String path) throws Failure {
    Status file = session.target(path, Purpose.READ);
    Decoder input = new Decoder(session.handle.call(handle -> Native.xattrs(handle, file.node)));
    Map<String, byte[]> attributes = new LinkedHashMap<>();
    while (input.hasMore()) {
      attributes.put(input.readString(), input.readBytes());
    }
    attributes.keySet().removeIf(name -> !name.startsWith("user.") && !name.startsWith("trusted."));
    return attributes;
  }

  Map<String, byte[]> get(String path, List<String> names) throws IOException, Failure {
    if (names == null || names.isEmpty()) {
      throw new HadoopIllegalArgumentException("the list of attribute names is empty");
    }
    Map<String, byte[]> selected = new LinkedHashMap<>();
    for (String name : names) {
      selected.put(normalize(name), null);
    }
    Map<String, byte[]> all = getAll(path);
    for (Map.Entry<String, byte[]> attribute : selected.entrySet()) {
      if (!all.containsKey(attribute.getKey())) {
        throw HdfsExceptions.missingXattr(attribute.getKey());
      }
      attribute.setValue(all.get(attribute.getKey()));
    }
    return selected;
  }

  void set(String path, String name, byte[] value, Set<XAttrSetFlag> flags) throws Failure {
    if (flags == null || flags.isEmpty()) {
      throw new HadoopIllegalArgumentException("setting an attribute needs the flag CREATE or REPLACE");
    }
    update(path, normalize(name), value == null ? new byte[0] : value, flags);
  }

  void remove(String path, String name) throws Failure {
    update(path, normalize(name), null, EnumSet.of(XAttrSetFlag.REPLACE));
  }

  private void update(String path, String name, byte[] value, Set<XAttrSetFlag> flags) throws Failure {
    Status file = session.target(path, Purpose.CHANGE).requireWritable();
    boolean mayCreate = flags.contains(XAttrSetFlag.CREATE);
    boolean mayReplace = flags.contains(XAttrSetFlag.REPLACE);
    try {
      session.handle.run(
          handle -> Native.setXattr(handle, file.node, Names.encode(name), value, mayCreate, mayReplace));
    } catch (Failure failure) {
      failure.rethrowUnless(Kind.ALREADY_EXISTS, Kind.NOT_FOUND);
      if (failure.kind == Kind.ALREADY_EXISTS) {
        throw new Failure(Kind.INVALID_ARGUMENT, "the attribute " + name + " exists; set it with the flag REPLACE");
      }
      // The master reports a missing attribute like a missing file.
      session.existingTarget(path);
      throw new Failure(Kind.INVALID_ARGUMENT, "there is no attribute " + name);
    }
  }

  /** HDFS ignores the case of the namespace. */
  private static String normalize(String name) throws Failure {
    int dot = name.indexOf('.');
    String namespace = dot < 0 || dot == name.length() - 1 ? "" : name.substring(0, dot).toLowerCase(Locale.ROOT);
    switch (namespace) {
      case "user":
      case "trusted":
        return namespace + name.substring(dot);
      case "security":
      case "system":
      case "raw":
        throw new Failure(Kind.DENIED, "attributes in the namespace " + namespace + " are not accessible");
      default:
        throw new HadoopIllegalArgumentException(
            "an attribute's name must be user.NAME or trusted.NAME, not \"" + name + "\"");
    }
  }
}
