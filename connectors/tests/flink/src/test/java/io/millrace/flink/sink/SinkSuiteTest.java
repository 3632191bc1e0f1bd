package io.millrace.flink.sink;

import io.millrace.flink.MillraceSink;
import io.millrace.kit.Numbered;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.net.URL;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.IntStream;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.connector.sink2.Sink;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.testframe.environment.MiniClusterTestEnvironment;
import org.apache.flink.connector.testframe.external.ExternalContextFactory;
import org.apache.flink.connector.testframe.external.ExternalSystemDataReader;
import org.apache.flink.connector.testframe.external.sink.DataStreamSinkV2ExternalContext;
import org.apache.flink.connector.testframe.external.sink.TestingSinkSettings;
import org.apache.flink.connector.testframe.junit.annotations.TestContext;
import org.apache.flink.connector.testframe.junit.annotations.TestEnv;
import org.apache.flink.connector.testframe.junit.annotations.TestSemantics;
import org.apache.flink.connector.testframe.testsuites.SinkTestSuiteBase;
import org.apache.flink.core.execution.CheckpointingMode;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Timeout;

/** The suite waits without a limit for the expected events, hence the timeout. */
@DisplayName("sink: Flink's test suite")
@Timeout(180)
class SinkSuiteTest extends SinkTestSuiteBase<String> {
  @TestEnv MiniClusterTestEnvironment flink = new MiniClusterTestEnvironment();
  @TestSemantics CheckpointingMode[] semantics = {CheckpointingMode.EXACTLY_ONCE, CheckpointingMode.AT_LEAST_ONCE};
  @TestContext ExternalContextFactory<StreamContext> streams = testName -> new StreamContext();

  static final class StreamContext implements DataStreamSinkV2ExternalContext<String> {
    private final TestStream stream = TestServer.shared().createStream(3);

    @Override
    @SuppressWarnings("deprecation") // The settings have no other getter.
    public Sink<String> createSink(TestingSinkSettings settings) {
      return MillraceSink.<String>builder()
          .setOptions(stream.options())
          .setSerializer(new SimpleStringSchema())
          .setDeliveryGuarantee(DeliveryGuarantee.valueOf(settings.getCheckpointingMode().name()))
          .build();
    }

    @Override
    public ExternalSystemDataReader<String> createSinkDataReader(TestingSinkSettings settings) {
      return new ExternalSystemDataReader<>() {
        private List<String> returned = List.of();

        @Override
        public List<String> poll(Duration timeout) {
          List<String> all = stream.read();
          List<String> fresh = new ArrayList<>(all);
          returned.forEach(fresh::remove);
          returned = all;
          return fresh;
        }

        @Override
        public void close() {}
      };
    }

    @Override
    public List<String> generateTestData(TestingSinkSettings settings, long seed) {
      return IntStream.range(0, 200).mapToObj(number -> Numbered.event("key-" + seed, number)).toList();
    }

    @Override
    public TypeInformation<String> getProducedType() {
      return Types.STRING;
    }

    @Override
    public List<URL> getConnectorJarPaths() {
      return List.of();
    }

    @Override
    public void close() {}

    @Override
    public String toString() {
      return "a stream of three segments";
    }
  }
}
