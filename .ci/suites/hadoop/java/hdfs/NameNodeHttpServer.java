package org.apache.hadoop.hdfs.server.namenode;

import java.net.InetSocketAddress;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.hdfs.server.aliasmap.InMemoryAliasMap;
import org.apache.hadoop.hdfs.server.namenode.startupprogress.StartupProgress;

/** Hides Hadoop's class of this name, whose libraries Trino's jar lacks. No test uses the NameNode's web interface. */
public final class NameNodeHttpServer {
  private final InetSocketAddress address;

  NameNodeHttpServer(Configuration conf, NameNode nameNode, InetSocketAddress address) {
    this.address = address;
  }

  InetSocketAddress getHttpAddress() {
    return address;
  }

  void start() {}

  void stop() {}

  void setAliasMap(InMemoryAliasMap map) {}

  void setFSImage(FSImage image) {}

  void setNameNodeAddress(InetSocketAddress rpcAddress) {}

  void setStartupProgress(StartupProgress progress) {}
}
