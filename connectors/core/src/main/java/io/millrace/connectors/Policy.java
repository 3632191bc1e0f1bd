package io.millrace.connectors;

import com.google.protobuf.ByteString;
import com.google.protobuf.CodedInputStream;
import com.google.protobuf.UnknownFieldSet;
import io.grpc.Status.Code;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.AbstractStub;
import io.grpc.stub.ClientCalls;
import io.pravega.client.control.impl.ControllerImpl;
import io.pravega.controller.stream.api.grpc.v1.Controller.StreamInfo;
import io.pravega.controller.stream.api.grpc.v1.ControllerServiceGrpc;
import java.io.IOException;
import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;

/** What Millrace adds to a stream's configuration. To Pravega's client, these are unknown fields. */
final class Policy {
  // The numbers are those of StreamConfig in Millrace's Controller.proto.
  private static final int KIND = 1007;
  private static final int PARTITIONS = 1009;
  private static final int WAS_COMPACTED = 1011;

  final boolean isTopic;
  /** Also true for a topic. */
  final boolean hasMetadata;
  final boolean wasCompacted;
  /** The lowest key of each partition, by its index. */
  final List<Double> partitions = new ArrayList<>();

  private Policy(UnknownFieldSet fields) throws IOException {
    String kind = bytesOf(fields, KIND).toStringUtf8();
    isTopic = kind.equals("topic");
    hasMetadata = isTopic || kind.equals("metadata");
    wasCompacted = fields.getField(WAS_COMPACTED).getVarintList().contains(1L);
    CodedInputStream lows = bytesOf(UnknownFieldSet.parseFrom(bytesOf(fields, PARTITIONS)), 1).newCodedInput();
    while (!lows.isAtEnd()) partitions.add(lows.readDouble());
  }

  /** Every stream of a Pravega server is one without metadata. */
  static Policy fetch(RemoteStream stream) {
    try {
      return new Policy(unknownFields(stream));
    } catch (IOException | ReflectiveOperationException | InterruptedException | StatusRuntimeException error) {
      throw stream.failure("describe", error);
    }
  }

  private static UnknownFieldSet unknownFields(RemoteStream stream)
      throws ReflectiveOperationException, InterruptedException {
    // The client's own method drops the fields. Its version is fixed, because this jar contains it.
    Field client = ControllerImpl.class.getDeclaredField("client");
    client.setAccessible(true);
    AbstractStub<?> stub = (AbstractStub<?>) client.get(stream.controller);
    StreamInfo name =
        StreamInfo.newBuilder().setScope(stream.name.getScope()).setStream(stream.name.getStreamName()).build();
    for (int attempt = 1; ; attempt++) {
      try {
        return ClientCalls.blockingUnaryCall(stub.getChannel(), ControllerServiceGrpc.getGetStreamConfigurationMethod(),
            stub.getCallOptions().withDeadlineAfter(30, TimeUnit.SECONDS), name).getUnknownFields();
      } catch (StatusRuntimeException error) {
        Code code = RemoteStream.code(error);
        if (code == Code.UNIMPLEMENTED) return UnknownFieldSet.getDefaultInstance();
        if (code != Code.UNAVAILABLE || attempt == Connection.ATTEMPTS) throw error;
        Thread.sleep(Connection.BACKOFF_MILLIS_MAX);
      }
    }
  }

  private static ByteString bytesOf(UnknownFieldSet fields, int number) {
    return ByteString.copyFrom(fields.getField(number).getLengthDelimitedList());
  }
}
