package hdfs;

import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.hdfs.HdfsConfiguration;
import org.apache.hadoop.hdfs.server.datanode.DataNode;
import org.apache.hadoop.hdfs.server.namenode.NameNode;
import org.apache.hadoop.metrics2.lib.DefaultMetricsSystem;

/** Runs a new NameNode and three DataNodes in one JVM: {@code Servers DIRECTORY}. Creates DIRECTORY/ready when they serve. */
public final class Servers {
  private static final int DATA_NODES = 3;

  private Servers() {}

  public static void main(String[] arguments) {
    try {
      serve(Paths.get(arguments[0]));
    } catch (Exception | LinkageError error) {
      error.printStackTrace();
      System.exit(1); // the servers' threads would keep the JVM alive
    }
  }

  private static void serve(Path directory) throws Exception {
    DefaultMetricsSystem.setMiniClusterMode(true); // several daemons register the same metrics
    Configuration conf = new HdfsConfiguration();
    conf.set("dfs.namenode.name.dir", directory.resolve("names").toUri().toString());
    NameNode.format(conf);
    NameNode nameNode = new NameNode(conf);
    for (int number = 0; number < DATA_NODES; number++) {
      Configuration own = new HdfsConfiguration();
      own.set("dfs.datanode.data.dir", directory.resolve("data-" + number).toUri().toString());
      DataNode.createDataNode(new String[0], own);
    }
    while (nameNode.getNamesystem().getNumLiveDataNodes() < DATA_NODES
        || nameNode.getNamesystem().getNumStaleStorages() > 0) {
      Thread.sleep(100);
    }
    Files.createFile(directory.resolve("ready"));
    nameNode.join();
  }
}
