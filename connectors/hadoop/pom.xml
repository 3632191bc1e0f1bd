<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0"
         xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 http://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>io.millrace</groupId>
    <artifactId>millrace-connectors</artifactId>
    <version>0.1.0</version>
  </parent>
  <artifactId>millrace-hadoop</artifactId>
  <description>MapReduce input formats that read Millrace streams from the server or from the archive. See docs/guide/hadoop.md.</description>

  <properties>
    <!-- Many Hadoop clusters still run Java 8. Only StreamInputFormat needs Java 11, for core. -->
    <maven.compiler.release>8</maven.compiler.release>
  </properties>

  <dependencies>
    <dependency>
      <groupId>io.millrace</groupId>
      <artifactId>millrace-connector-core</artifactId>
      <version>${project.version}</version>
      <optional>true</optional>
    </dependency>
    <dependency><groupId>org.apache.hadoop</groupId><artifactId>hadoop-common</artifactId><version>${hadoop.version}</version><scope>provided</scope></dependency>
    <dependency><groupId>org.apache.hadoop</groupId><artifactId>hadoop-mapreduce-client-core</artifactId><version>${hadoop.version}</version><scope>provided</scope></dependency>
    <!-- zstd in plain Java. Hadoop's own codec needs a native library that many installations lack. -->
    <dependency><groupId>io.airlift</groupId><artifactId>aircompressor</artifactId><version>2.0.3</version><optional>true</optional></dependency>
    <dependency><groupId>junit</groupId><artifactId>junit</artifactId><version>4.13.2</version><scope>test</scope></dependency>
  </dependencies>

  <build>
    <plugins>
      <plugin>
        <artifactId>maven-shade-plugin</artifactId>
        <configuration>
          <artifactSet><includes combine.children="append"><include>io.airlift:aircompressor</include></includes></artifactSet>
          <!-- Spark and Hive bring other versions of it. -->
          <relocations>
            <relocation><pattern>io.airlift.compress</pattern><shadedPattern>io.millrace.shaded.io.airlift.compress</shadedPattern></relocation>
          </relocations>
        </configuration>
      </plugin>
    </plugins>
  </build>
</project>
