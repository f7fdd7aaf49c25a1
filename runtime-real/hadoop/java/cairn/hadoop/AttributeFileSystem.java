package cairn.hadoop;

import cairn.hadoop.Session.Purpose;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.EnumSet;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.fs.ContentSummary;
import org.apache.hadoop.fs.FsStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.QuotaUsage;
import org.apache.hadoop.fs.XAttrSetFlag;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.fs.permission.AclEntryScope;
import org.apache.hadoop.fs.permission.AclStatus;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;

/** The layer of {@link CairnFileSystem} for permissions, attributes, snapshots and quotas. */
public abstract class AttributeFileSystem extends SessionFileSystem {
  AttributeFileSystem() {}

  private String realName(String name) throws Failure {
    return session.target(name, Purpose.CHANGE).path;
  }

  @Override
  public void access(Path path, FsAction action) throws IOException {
    read(path, (url, name) -> {
      session.requireAccess(name, action);
      return null;
    });
  }

  @Override
  public void setPermission(Path path, FsPermission permission) throws IOException {
    change(path, (url, name) -> {
      Status file = session.target(name, Purpose.CHANGE);
      // Hadoop cannot express this bit, and chmod(1) keeps it too.
      int mode = permission.toShort() | (file.isDirectory() ? file.mode & Status.SET_GROUP_ID : 0);
      session.change(file.path, (handle, bytes) -> Native.chmod(handle, bytes, mode));
    });
  }

  @Override
  public void setOwner(Path path, String owner, String group) throws IOException {
    if (owner == null && group == null) {
      throw new IOException(path + ": setOwner needs an owner or a group");
    }
    change(path, (url, name) -> session.change(
        realName(name), (handle, bytes) -> Native.chown(handle, bytes, Names.encode(owner), Names.encode(group))));
  }

  /** Cairn keeps no access times. A negative time changes nothing. */
  @Override
  public void setTimes(Path path, long modified, long accessed) throws IOException {
    change(path, (url, name) -> {
      String real = realName(name);
      if (modified >= 0) {
        session.change(real, (handle, bytes) -> Native.setModified(handle, bytes, modified));
      }
    });
  }

  /** Sets the file's own storage class. Its status changes when the master applies that, in the background. */
  @Override
  public boolean setReplication(Path path, short replication) throws IOException {
    return write(path, Failure::onExisting, (url, name) -> {
      int replicas = new Replication(session, settings.defaultReplication).limit(replication);
      Status file = session.findTarget(name, Purpose.CHANGE);
      if (file == null || !file.requireWritable().isRegular()) {
        return false;
      }
      session.change(file.path, (handle, bytes) -> Native.setReplication(handle, bytes, replicas));
      return true;
    });
  }

  @Override
  public AclStatus getAclStatus(Path path) throws IOException {
    return read(path, (url, name) -> new Acls(session).status(name));
  }

  @Override
  public void setAcl(Path path, List<AclEntry> entries) throws IOException {
    changeAcl(path, editor -> editor.replace(entries));
  }

  @Override
  public void modifyAclEntries(Path path, List<AclEntry> entries) throws IOException {
    changeAcl(path, editor -> editor.modify(entries));
  }

  @Override
  public void removeAclEntries(Path path, List<AclEntry> entries) throws IOException {
    changeAcl(path, editor -> editor.remove(entries));
  }

  @Override
  public void removeDefaultAcl(Path path) throws IOException {
    changeAcl(path, editor -> editor.removeScope(AclEntryScope.DEFAULT));
  }

  @Override
  public void removeAcl(Path path) throws IOException {
    changeAcl(path, AclEditor::removeExtended);
  }

  private void changeAcl(Path path, Acls.Change edit) throws IOException {
    change(path, (url, name) -> new Acls(session).change(name, edit));
  }

  @Override
  public void setXAttr(Path path, String attribute, byte[] value, EnumSet<XAttrSetFlag> flags) throws IOException {
    change(path, (url, name) -> new Xattrs(session).set(name, attribute, value, flags));
  }

  @Override
  public byte[] getXAttr(Path path, String attribute) throws IOException {
    return getXAttrs(path, Collections.singletonList(attribute)).values().iterator().next();
  }

  @Override
  public Map<String, byte[]> getXAttrs(Path path) throws IOException {
    return read(path, (url, name) -> new Xattrs(session).getAll(name));
  }

  @Override
  public Map<String, byte[]> getXAttrs(Path path, List<String> attributes) throws IOException {
    return read(path, (url, name) -> new Xattrs(session).get(name, attributes));
  }

  @Override
  public List<String> listXAttrs(Path path) throws IOException {
    return new ArrayList<>(getXAttrs(path).keySet());
  }

  @Override
  public void removeXAttr(Path path, String attribute) throws IOException {
    change(path, (url, name) -> new Xattrs(session).remove(name, attribute));
  }

  @Override
  public Path createSnapshot(Path path, String snapshot) throws IOException {
    return write(path, Failure::onExisting, (url, name) -> new Snapshots(session).create(url, snapshot));
  }

  @Override
  public void renameSnapshot(Path path, String from, String to) throws IOException {
    change(path, (url, name) -> new Snapshots(session).rename(url, from, to));
  }

  @Override
  public void deleteSnapshot(Path path, String snapshot) throws IOException {
    change(path, (url, name) -> new Snapshots(session).delete(url, snapshot));
  }

  @Override
  public ContentSummary getContentSummary(Path path) throws IOException {
    return read(path, (url, name) -> quotas().summarize(url));
  }

  @Override
  public QuotaUsage getQuotaUsage(Path path) throws IOException {
    ContentSummary summary = getContentSummary(path);
    return new QuotaUsage.Builder()
        .fileAndDirectoryCount(summary.getFileAndDirectoryCount())
        .quota(summary.getQuota())
        .spaceConsumed(summary.getSpaceConsumed())
        .spaceQuota(summary.getSpaceQuota())
        .build();
  }

  @Override
  public void setQuota(Path path, long names, long space) throws IOException {
    change(path, (url, name) -> quotas().set(url, names, space));
  }

  @Override
  public FsStatus getStatus(Path path) throws IOException {
    return read(path == null ? getWorkingDirectory() : path, (url, name) -> new Space(session).toHadoop());
  }

  private Quotas quotas() {
    return new Quotas(session, settings.defaultReplication);
  }
}
