package io.millrace.connectors;

import com.google.protobuf.ByteString;
import com.google.protobuf.UnknownFieldSet;
import io.grpc.MethodDescriptor;
import io.grpc.Status.Code;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.AbstractStub;
import io.grpc.stub.ClientCalls;
import io.pravega.client.control.impl.ControllerImpl;
import io.pravega.client.segment.impl.Segment;
import io.pravega.controller.stream.api.grpc.v1.Controller.GetEpochSegmentsRequest;
import io.pravega.controller.stream.api.grpc.v1.Controller.StreamInfo;
import io.pravega.controller.stream.api.grpc.v1.ControllerServiceGrpc;
import java.lang.reflect.Field;
import java.util.List;
import java.util.concurrent.TimeUnit;

/** What Millrace adds to a stream's configuration. To Pravega's client, these are unknown fields. */
final class Policy {
  // The numbers are those of StreamConfig and SegmentRange in Millrace's Controller.proto.
  private static final int KIND = 1007;
  private static final int WAS_COMPACTED = 1011;
  private static final int PARTITION = 1002;

  final boolean isTopic;
  /** Also true for a topic. */
  final boolean hasMetadata;
  final boolean wasCompacted;

  private Policy(UnknownFieldSet fields) {
    String kind = ByteString.copyFrom(fields.getField(KIND).getLengthDelimitedList()).toStringUtf8();
    isTopic = kind.equals("topic");
    hasMetadata = isTopic || kind.equals("metadata");
    wasCompacted = fields.getField(WAS_COMPACTED).getVarintList().contains(1L);
  }

  /** Every stream of a Pravega server is one without metadata. */
  static Policy fetch(RemoteStream stream) {
    try {
      var method = ControllerServiceGrpc.getGetStreamConfigurationMethod();
      return new Policy(call(stream, method, nameOf(stream)).getUnknownFields());
    } catch (MillraceException error) {
      // Millrace shows the configuration to everyone who may list the segments, which the caller has just done.
      Code code = RemoteStream.code(error);
      if (code != Code.UNIMPLEMENTED && code != Code.PERMISSION_DENIED) throw error;
      return new Policy(UnknownFieldSet.getDefaultInstance());
    }
  }

  /** The segments of a topic in one epoch, by partition. */
  static List<Segment> homes(RemoteStream stream, int epoch) {
    var request = GetEpochSegmentsRequest.newBuilder().setStreamInfo(nameOf(stream)).setEpoch(epoch).build();
    var ranges = call(stream, ControllerServiceGrpc.getGetEpochSegmentsMethod(), request).getSegmentRangesList();
    Segment[] homes = new Segment[ranges.size()];
    for (var range : ranges) {
      int partition = range.getUnknownFields().getField(PARTITION).getVarintList().get(0).intValue();
      homes[partition] = stream.segment(range.getSegmentId().getSegmentId());
    }
    return List.of(homes);
  }

  private static StreamInfo nameOf(RemoteStream stream) {
    return StreamInfo.newBuilder().setScope(stream.name.getScope()).setStream(stream.name.getStreamName()).build();
  }

  private static <Q, R> R call(RemoteStream stream, MethodDescriptor<Q, R> method, Q request) {
    try {
      // The client's own methods drop unknown fields. Its version is fixed, because this jar contains it.
      Field client = ControllerImpl.class.getDeclaredField("client");
      client.setAccessible(true);
      AbstractStub<?> stub = (AbstractStub<?>) client.get(stream.controller);
      for (int attempt = 1; ; attempt++) {
        try {
          var options = stub.getCallOptions().withDeadlineAfter(30, TimeUnit.SECONDS);
          return ClientCalls.blockingUnaryCall(stub.getChannel(), method, options, request);
        } catch (StatusRuntimeException error) {
          if (RemoteStream.code(error) != Code.UNAVAILABLE || attempt == Connection.ATTEMPTS) throw error;
          Thread.sleep(Connection.BACKOFF_MILLIS_MAX);
        }
      }
    } catch (ReflectiveOperationException | InterruptedException | StatusRuntimeException error) {
      throw stream.failure("describe", error);
    }
  }
}
