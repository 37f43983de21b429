<!-- HBase's servers and client, and ZooKeeper. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>doldam.tests</groupId><artifactId>hbase</artifactId><version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.hbase</groupId><artifactId>hbase-server</artifactId><version>2.6.4-hadoop3</version>
    </dependency>
  </dependencies>
</project>
