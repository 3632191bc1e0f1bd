package io.millrace.beam;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.millrace.kit.TestStream;
import java.util.List;
import org.apache.beam.sdk.Pipeline;
import org.apache.beam.sdk.PipelineResult;
import org.apache.beam.sdk.options.PipelineOptionsFactory;
import org.apache.beam.sdk.testing.PAssert;
import org.apache.beam.sdk.testing.TestPipeline;
import org.junit.jupiter.api.function.Executable;

/** Shortcuts for pipelines on the direct runner. */
final class Pipelines {
  private Pipelines() {}

  /** A pipeline whose {@code run} returns at once. */
  static Pipeline create() {
    return Pipeline.create(PipelineOptionsFactory.fromArgs("--blockOnRun=false").create());
  }

  static MillraceIO.Read<String> read(TestStream stream) {
    return MillraceIO.readStrings().withOptions(stream.options());
  }

  static void assertReads(List<String> expected, MillraceIO.Read<String> read) {
    Pipeline pipeline = create();
    PAssert.that(pipeline.apply(read)).containsInAnyOrder(expected);
    finish(pipeline, pipeline.run());
  }

  /** Waits for the end of a pipeline, and checks that all its assertions have run. */
  static void finish(Pipeline pipeline, PipelineResult result) {
    assertEquals(PipelineResult.State.DONE, result.waitUntilFinish());
    TestPipeline.verifyPAssertsSucceeded(pipeline, result);
  }

  static void assertFails(Executable action, String... parts) {
    String message = assertThrows(RuntimeException.class, action).getMessage();
    for (String part : parts) assertTrue(message.contains(part), () -> "No '" + part + "' in: " + message);
  }
}
