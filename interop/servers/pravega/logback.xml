<configuration>
  <appender name="STDOUT" class="ch.qos.logback.core.ConsoleAppender">
    <encoder><pattern>%d [%thread] %-5level %logger{35} - %msg%n</pattern></encoder>
  </appender>
  <!-- The file that comes with Pravega logs at DEBUG, which would cost it much of its speed. -->
  <root level="WARN"><appender-ref ref="STDOUT"/></root>
</configuration>
