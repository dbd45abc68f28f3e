<!--
A second SQS implementation for the conformance suite. In this directory, run:

  mvn -q dependency:copy-dependencies -DoutputDirectory=/tmp/elasticmq
  java -Dconfig.file=elasticmq.conf -cp '/tmp/elasticmq/*' org.elasticmq.server.Main

Then, in the repository's root:

  export KVONCE_TEST_SQS=127.0.0.1:9324 KVONCE_SLOW_TESTS=1 KVONCE_FULL_TESTS=1
  go test -timeout 30m ./broker/kvsqs -run 'TestConformance|TestMixedRun'
-->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>kvonce</groupId>
  <artifactId>elasticmq</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.elasticmq</groupId>
      <artifactId>elasticmq-server_2.13</artifactId>
      <version>1.6.14</version>
    </dependency>
  </dependencies>
</project>
