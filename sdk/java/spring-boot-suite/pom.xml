<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 https://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>io.kvonce</groupId>
    <artifactId>kvonce-parent</artifactId>
    <version>0.12.0-dev</version>
  </parent>
  <artifactId>kvonce-spring-boot-suite</artifactId>
  <description>The starter's conformance worker, failover program and benchmarks. Only .ci/spring builds them.</description>

  <properties>
    <spring-boot.version>4.2.0</spring-boot.version>
    <kafka.starter>spring-boot-starter-kafka</kafka.starter>
    <rabbitmq.starter>spring-boot-starter-rabbitmq</rabbitmq.starter>
    <variant>boot4</variant>
  </properties>

  <dependencyManagement>
    <dependencies>
      <dependency>
        <groupId>org.springframework.boot</groupId>
        <artifactId>spring-boot-dependencies</artifactId>
        <version>${spring-boot.version}</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>

  <dependencies>
    <dependency>
      <groupId>io.kvonce</groupId>
      <artifactId>kvonce-spring-boot-starter</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-jdbc</artifactId>
    </dependency>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>${kafka.starter}</artifactId>
    </dependency>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>${rabbitmq.starter}</artifactId>
    </dependency>
    <dependency>
      <groupId>org.springframework.kafka</groupId>
      <artifactId>spring-kafka</artifactId>
    </dependency>
    <dependency>
      <groupId>org.postgresql</groupId>
      <artifactId>postgresql</artifactId>
    </dependency>
  </dependencies>

  <build>
    <directory>target/${variant}</directory>
    <finalName>suite</finalName>
    <plugins>
      <plugin>
        <artifactId>maven-dependency-plugin</artifactId>
        <executions>
          <execution>
            <phase>package</phase>
            <goals>
              <goal>build-classpath</goal>
            </goals>
            <configuration>
              <outputFile>${project.build.directory}/classpath</outputFile>
            </configuration>
          </execution>
        </executions>
      </plugin>
    </plugins>
  </build>

  <profiles>
    <!-- Compiles the application for Boot 3.5. The starter keeps the classes of an earlier build. -->
    <profile>
      <id>boot3</id>
      <properties>
        <spring-boot.version>3.5.16</spring-boot.version>
        <kafka.starter>spring-boot-starter-json</kafka.starter>
        <rabbitmq.starter>spring-boot-starter-amqp</rabbitmq.starter>
        <variant>boot3</variant>
      </properties>
    </profile>
  </profiles>
</project>
