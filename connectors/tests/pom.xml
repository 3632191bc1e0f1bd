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
  <artifactId>millrace-connector-tests</artifactId>
  <description>The tests of the connectors. They see only the shaded jars.</description>
  <packaging>pom</packaging>

  <modules>
    <module>kit</module>
    <module>core</module>
    <module>flink</module>
    <module>spark</module>
    <module>beam</module>
    <module>hadoop</module>
  </modules>

  <properties>
    <!-- The oldest engines run on Java 17 at most. -->
    <maven.compiler.release>17</maven.compiler.release>
    <maven.test.redirectTestOutputToFile>true</maven.test.redirectTestOutputToFile>
    <failIfNoTests>true</failIfNoTests>
    <!-- The tests are short, so the optimizing compiler would cost more than it saves. -->
    <argLine>-XX:TieredStopAtLevel=1 -XX:+UseSerialGC</argLine>
  </properties>

  <dependencyManagement>
    <dependencies>
      <dependency>
        <groupId>org.junit</groupId>
        <artifactId>junit-bom</artifactId>
        <version>6.1.3</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>

  <dependencies>
    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter</artifactId>
      <scope>test</scope>
    </dependency>
  </dependencies>

  <profiles>
    <!-- Tests the same jars on the oldest supported engines. Test classes must be compiled for each version. -->
    <profile>
      <id>oldest</id>
      <properties>
        <flink.version>1.20.3</flink.version>
        <spark.version>3.5.10</spark.version>
        <hadoop.version>3.4.2</hadoop.version>
        <scala.binary.version>2.12</scala.binary.version>
      </properties>
      <build><directory>${project.basedir}/target/oldest</directory></build>
    </profile>
    <profile>
      <id>smoke</id>
      <properties><groups>smoke</groups></properties>
    </profile>
  </profiles>
</project>
