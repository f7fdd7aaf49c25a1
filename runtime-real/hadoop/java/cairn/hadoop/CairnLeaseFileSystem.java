package cairn.hadoop;

import java.io.IOException;
import org.apache.hadoop.fs.CommonPathCapabilities;
import org.apache.hadoop.fs.LeaseRecoverable;
import org.apache.hadoop.fs.Path;

/**
 * The file system for programs that recover leases through {@link LeaseRecoverable}. That interface is missing
 * before Hadoop 3.3.6, so {@link CairnFileSystem} has its methods without implementing it.
 */
public class CairnLeaseFileSystem extends CairnFileSystem implements LeaseRecoverable {
  /** Hadoop calls this, and then {@link #initialize}. */
  public CairnLeaseFileSystem() {}

  @Override
  public boolean hasPathCapability(Path path, String capability) throws IOException {
    return super.hasPathCapability(path, capability)
        || CommonPathCapabilities.LEASE_RECOVERABLE.equalsIgnoreCase(capability);
  }
}
