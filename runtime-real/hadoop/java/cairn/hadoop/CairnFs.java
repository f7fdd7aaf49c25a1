package cairn.hadoop;

import cairn.hadoop.Creation.Parents;
import java.io.IOException;
import java.net.URI;
import java.net.URISyntaxException;
import java.util.EnumSet;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.DelegateToFileSystem;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.InvalidPathException;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.XAttrSetFlag;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.fs.permission.AclStatus;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.util.Progressable;

/** Cairn for FileContext. It overrides what Hadoop's adapter does in several steps, or does not forward. */
public class CairnFs extends DelegateToFileSystem {
  private final CairnFileSystem cairn;

  /** Hadoop calls this for {@code fs.AbstractFileSystem.cairn.impl}. */
  public CairnFs(URI uri, Configuration conf) throws IOException, URISyntaxException {
    // The base class rejects an authority that is no host name, such as my_lake, so it does not get to see it.
    super(new URI(Urls.SCHEME + ":///"), new Delegate(uri), conf, Urls.SCHEME, false);
    cairn = (CairnFileSystem) fsImpl;
  }

  private static final class Delegate extends CairnFileSystem {
    private final URI name;

    Delegate(URI name) {
      this.name = name;
    }

    @Override
    public void initialize(URI withoutAuthority, Configuration conf) throws IOException {
      super.initialize(name, conf);
    }
  }

  @Override
  public URI getUri() {
    return cairn.getUri();
  }

  @Override
  public void checkPath(Path path) {
    try {
      cairn.checkPath(path);
    } catch (IllegalArgumentException error) {
      throw new InvalidPathException(error.getMessage());
    }
  }

  @Override
  public FSDataOutputStream createInternal(
      Path path, EnumSet<CreateFlag> flags, FsPermission masked, int bufferSize, short replication, long blockSize,
      Progressable progress, Options.ChecksumOpt checksum, boolean createParent) throws IOException {
    Parents parents = createParent ? Parents.CREATE : Parents.REQUIRE;
    return cairn.createMasked(path, masked, flags, replication, blockSize, progress, parents);
  }

  @Override
  public void mkdir(Path path, FsPermission masked, boolean createParent) throws IOException {
    cairn.mkdirMasked(path, masked, createParent ? Parents.CREATE : Parents.REQUIRE);
  }

  @Override
  public void renameInternal(Path source, Path destination, boolean overwrite) throws IOException {
    cairn.rename(source, destination, overwrite ? Options.Rename.OVERWRITE : Options.Rename.NONE);
  }

  @Override
  public RemoteIterator<FileStatus> listStatusIterator(Path path) throws IOException {
    return cairn.listStatusIterator(path);
  }

  @Override
  public RemoteIterator<LocatedFileStatus> listLocatedStatus(Path path) throws IOException {
    return cairn.listLocatedStatus(path);
  }

  /** Hadoop 3.3.0 lacks this method. */
  public void msync() throws IOException {
    cairn.msync();
  }

  @Override
  public void access(Path path, FsAction action) throws IOException {
    cairn.access(path, action);
  }

  @Override
  public AclStatus getAclStatus(Path path) throws IOException {
    return cairn.getAclStatus(path);
  }

  @Override
  public void setAcl(Path path, List<AclEntry> entries) throws IOException {
    cairn.setAcl(path, entries);
  }

  @Override
  public void modifyAclEntries(Path path, List<AclEntry> entries) throws IOException {
    cairn.modifyAclEntries(path, entries);
  }

  @Override
  public void removeAclEntries(Path path, List<AclEntry> entries) throws IOException {
    cairn.removeAclEntries(path, entries);
  }

  @Override
  public void removeDefaultAcl(Path path) throws IOException {
    cairn.removeDefaultAcl(path);
  }

  @Override
  public void removeAcl(Path path) throws IOException {
    cairn.removeAcl(path);
  }

  @Override
  public void setXAttr(Path path, String name, byte[] value, EnumSet<XAttrSetFlag> flags) throws IOException {
    cairn.setXAttr(path, name, value, flags);
  }

  @Override
  public byte[] getXAttr(Path path, String name) throws IOException {
    return cairn.getXAttr(path, name);
  }

  @Override
  public Map<String, byte[]> getXAttrs(Path path) throws IOException {
    return cairn.getXAttrs(path);
  }

  @Override
  public Map<String, byte[]> getXAttrs(Path path, List<String> names) throws IOException {
    return cairn.getXAttrs(path, names);
  }

  @Override
  public List<String> listXAttrs(Path path) throws IOException {
    return cairn.listXAttrs(path);
  }

  @Override
  public void removeXAttr(Path path, String name) throws IOException {
    cairn.removeXAttr(path, name);
  }

  @Override
  public Path createSnapshot(Path path, String name) throws IOException {
    return cairn.createSnapshot(path, name);
  }

  @Override
  public void renameSnapshot(Path path, String from, String to) throws IOException {
    cairn.renameSnapshot(path, from, to);
  }

  @Override
  public void deleteSnapshot(Path path, String name) throws IOException {
    cairn.deleteSnapshot(path, name);
  }
}
