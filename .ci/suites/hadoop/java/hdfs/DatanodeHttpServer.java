package org.apache.hadoop.hdfs.server.datanode.web;

import java.net.InetSocketAddress;
import java.nio.channels.ServerSocketChannel;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.hdfs.server.datanode.DataNode;

/** Hides Hadoop's class of this name, whose libraries Trino's jar lacks. No test uses a DataNode's web interface. */
public final class DatanodeHttpServer {
  public DatanodeHttpServer(Configuration conf, DataNode dataNode, ServerSocketChannel channel) {}

  public InetSocketAddress getHttpAddress() {
    return null;
  }

  public InetSocketAddress getHttpsAddress() {
    return null;
  }

  public void start() {}

  public void close() {}
}
