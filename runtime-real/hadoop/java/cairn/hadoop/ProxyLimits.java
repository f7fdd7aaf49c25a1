package cairn.hadoop;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.logging.Logger;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.security.AccessControlException;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.authorize.AccessControlList;

/**
 * Applies {@code hadoop.proxyuser.*}, which in HDFS is the NameNode's job. The check runs in the service, so it limits
 * whom the service's users can become, but not code that can read the service's key.
 */
final class ProxyLimits {
  /** A service opens a file system for each user, and one warning is enough. */
  private static final Set<String> WARNED = ConcurrentHashMap.newKeySet();

  private ProxyLimits() {}

  static void check(Configuration conf, UserGroupInformation user) throws AccessControlException {
    if (user.getRealUser() == null) {
      return;
    }
    String service = user.getRealUser().getShortUserName();
    String prefix = "hadoop.proxyuser." + service;
    String users = conf.get(prefix + ".users");
    String groups = conf.get(prefix + ".groups");
    String hosts = conf.getTrimmed(prefix + ".hosts");
    // HDFS would reject a service without settings. Here, root's identity is its permission.
    if (users == null && groups == null && hosts == null) {
      return;
    }
    if (!new AccessControlList(users, groups).isUserAllowed(user)) {
      throw new AccessControlException("User: " + service + " is not allowed to impersonate " + user.getShortUserName()
          + "; see " + prefix + ".users and " + prefix + ".groups");
    }
    // This limit is against credentials that are used on another machine, where no check of ours would run.
    if (hosts != null && !hosts.equals("*") && WARNED.add(service)) {
      Logger.getLogger(ProxyLimits.class.getName()).warning("Cairn does not enforce " + prefix
          + ".hosts; keep the service's identity file on those hosts only");
    }
  }
}
