<!-- S3A and the AWS SDK, for the Hadoop version that Spark 4 contains. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>doldam.tests</groupId><artifactId>s3a</artifactId><version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.hadoop</groupId><artifactId>hadoop-aws</artifactId><version>3.5.0</version>
    </dependency>
  </dependencies>
</project>
