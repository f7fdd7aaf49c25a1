package cairn.hadoop;

import java.io.IOException;
import org.apache.hadoop.HadoopIllegalArgumentException;
import org.apache.hadoop.ipc.RemoteException;
import org.apache.hadoop.security.AccessControlException;

/** The exceptions that are specific to HDFS. They are created by name, because its classes may be absent. */
final class HdfsExceptions {
  private static final String PACKAGE = "org.apache.hadoop.hdfs.protocol.";

  private HdfsExceptions() {}

  static IOException alreadyBeingCreated(String message) {
    return new RemoteException(PACKAGE + "AlreadyBeingCreatedException", message);
  }

  static IOException nameTooLong(String message) {
    return new RemoteException(PACKAGE + "FSLimitException$PathComponentTooLongException", message);
  }

  /** An argument that the NameNode would reject. Its client reports that as an IOException. */
  static IOException illegalArgument(String message) {
    return new RemoteException(HadoopIllegalArgumentException.class.getName(), message);
  }

  static IOException missingXattr(String name) {
    return new RemoteException(PACKAGE + "XAttrNotFoundException", "there is no attribute " + name);
  }

  static RemoteException snapshot(String message) {
    return new RemoteException(PACKAGE + "SnapshotException", message);
  }

  static IOException readOnlySnapshot(String message) {
    IOException exact =
        new RemoteException(PACKAGE + "SnapshotAccessControlException", message).unwrapRemoteException();
    return exact instanceof AccessControlException ? exact : new AccessControlException(message);
  }

  static IOException invalidAcl(String problem) {
    return new RemoteException(PACKAGE + "AclException", "invalid ACL: " + problem).unwrapRemoteException();
  }
}
