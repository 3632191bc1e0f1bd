package io.millrace.flink.source;

import io.millrace.connectors.Cut;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.net.URL;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.IntStream;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.connector.source.Boundedness;
import org.apache.flink.api.connector.source.Source;
import org.apache.flink.connector.testframe.environment.MiniClusterTestEnvironment;
import org.apache.flink.connector.testframe.environment.TestEnvironmentSettings;
import org.apache.flink.connector.testframe.external.ExternalContextFactory;
import org.apache.flink.connector.testframe.external.ExternalSystemSplitDataWriter;
import org.apache.flink.connector.testframe.external.source.DataStreamSourceExternalContext;
import org.apache.flink.connector.testframe.external.source.TestingSourceSettings;
import org.apache.flink.connector.testframe.junit.annotations.TestContext;
import org.apache.flink.connector.testframe.junit.annotations.TestEnv;
import org.apache.flink.connector.testframe.junit.annotations.TestSemantics;
import org.apache.flink.connector.testframe.testsuites.SourceTestSuiteBase;
import org.apache.flink.core.execution.CheckpointingMode;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Timeout;

/** Flink's own tests for sources. Each of their splits is one segment of a stream. */
@DisplayName("flink source: passes Flink's source suite")
@Timeout(180)
class SourceSuiteTest extends SourceTestSuiteBase<String> {
  private static final int SEGMENTS = 4;

  @TestSemantics
  CheckpointingMode[] semantics = {CheckpointingMode.EXACTLY_ONCE};

  @TestEnv
  MiniClusterTestEnvironment flink = new MiniClusterTestEnvironment() {
    @Override
    public StreamExecutionEnvironment createExecutionEnvironment(TestEnvironmentSettings settings) {
      return super.createExecutionEnvironment(settings).enableCheckpointing(100);
    }
  };

  @TestContext
  ExternalContextFactory<Context> contexts = name -> new Context();

  private final List<String> keys = keyOfEachSegment();

  private static List<String> keyOfEachSegment() {
    TestStream probe = TestServer.shared().createStream(SEGMENTS);
    List<String> keys = new ArrayList<>();
    for (int i = 0; keys.size() < SEGMENTS; i++) {
      probe.write(List.of("key-" + i), key -> key);
      long used = Cut.parse(probe.name(), probe.tail()).offsets().values().stream().filter(offset -> offset > 0).count();
      if (used > keys.size()) keys.add("key-" + i);
    }
    return keys;
  }

  private final class Context implements DataStreamSourceExternalContext<String> {
    private final TestStream stream = TestServer.shared().createStream(SEGMENTS);
    private int writers;

    @Override
    public Source<String, ?, ?> createSource(TestingSourceSettings settings) {
      return Sources.builder(stream).setEnd(settings.getBoundedness() == Boundedness.BOUNDED ? "latest" : null).build();
    }

    @Override
    public ExternalSystemSplitDataWriter<String> createSourceSplitDataWriter(TestingSourceSettings settings) {
      String key = keys.get(writers++);
      return new ExternalSystemSplitDataWriter<>() {
        @Override
        public void writeRecords(List<String> records) {
          stream.write(records, record -> key);
        }

        @Override
        public void close() {}
      };
    }

    @Override
    public List<String> generateTestData(TestingSourceSettings settings, int split, long seed) {
      return IntStream.range(0, 100).mapToObj(i -> split + "/" + seed + "/" + i).toList();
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
      return "Millrace";
    }
  }
}
