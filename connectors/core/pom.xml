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
  <artifactId>millrace-connector-core</artifactId>
  <description>What all connectors share. Contains Pravega's client, relocated.</description>

  <dependencies>
    <dependency>
      <groupId>io.millrace</groupId>
      <artifactId>millrace-serializer</artifactId>
      <version>${project.version}</version>
      <optional>true</optional>
    </dependency>
    <dependency>
      <groupId>io.pravega</groupId>
      <artifactId>pravega-client</artifactId>
      <version>${pravega.version}</version>
      <optional>true</optional>
    </dependency>
    <!-- gRPC needs this version at run time anyway. -->
    <dependency>
      <groupId>com.google.code.gson</groupId>
      <artifactId>gson</artifactId>
      <version>2.15.0</version>
      <optional>true</optional>
    </dependency>
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-api</artifactId>
      <version>1.7.36</version>
      <scope>provided</scope>
    </dependency>
  </dependencies>

  <build>
    <plugins>
      <plugin>
        <artifactId>maven-shade-plugin</artifactId>
        <configuration>
          <artifactSet>
            <includes><include>*:*</include></includes>
            <!-- Annotations, password hashing for servers, and native TLS, which the JDK's TLS replaces. -->
            <excludes>
              <exclude>com.google.android:*</exclude>
              <exclude>com.google.code.findbugs:*</exclude>
              <exclude>org.checkerframework:*</exclude>
              <exclude>org.codehaus.mojo:*</exclude>
              <exclude>org.bouncycastle:*</exclude>
              <exclude>io.netty:netty-tcnative-*</exclude>
            </excludes>
          </artifactSet>
          <filters combine.children="append">
            <!-- A copy for the relocated client would hide the one that an application uses with its own. -->
            <filter>
              <artifact>io.millrace:millrace-serializer</artifact>
              <excludes><exclude>**/EnvelopeSerializer*</exclude></excludes>
            </filter>
            <!-- Native libraries do not load after relocation. -->
            <filter><artifact>io.grpc:*</artifact><excludes><exclude>META-INF/native/**</exclude></excludes></filter>
            <filter>
              <artifact>io.netty:*</artifact>
              <excludes><exclude>META-INF/io.netty.*</exclude><exclude>META-INF/services/**</exclude></excludes>
            </filter>
            <!-- gRPC needs only this package of the 2,000 generated classes. -->
            <filter>
              <artifact>com.google.api.grpc:*</artifact>
              <includes><include>com/google/rpc/*</include></includes>
            </filter>
          </filters>
          <relocations>
            <relocation>
              <pattern>io.pravega.</pattern>
              <shadedPattern>io.millrace.shaded.io.pravega.</shadedPattern>
              <!-- This string names the gRPC service on the wire. -->
              <excludes><exclude>io.pravega.controller.stream.api.grpc.v1.ControllerService</exclude></excludes>
            </relocation>
            <relocation>
              <pattern>io.grpc.</pattern>
              <shadedPattern>io.millrace.shaded.io.grpc.</shadedPattern>
            </relocation>
            <relocation>
              <pattern>io.netty.</pattern>
              <shadedPattern>io.millrace.shaded.io.netty.</shadedPattern>
            </relocation>
            <relocation>
              <pattern>io.perfmark.</pattern>
              <shadedPattern>io.millrace.shaded.io.perfmark.</shadedPattern>
            </relocation>
            <relocation>
              <pattern>com.google.</pattern>
              <shadedPattern>io.millrace.shaded.com.google.</shadedPattern>
            </relocation>
            <relocation>
              <pattern>org.apache.commons.</pattern>
              <shadedPattern>io.millrace.shaded.org.apache.commons.</shadedPattern>
            </relocation>
          </relocations>
        </configuration>
      </plugin>
    </plugins>
  </build>
</project>
