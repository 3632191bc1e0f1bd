package io.millrace.connectors;

import com.google.protobuf.ByteString;
import com.google.protobuf.UnknownFieldSet;
import io.grpc.Status.Code;
import io.pravega.client.segment.impl.Segment;
import io.pravega.controller.stream.api.grpc.v1.Controller.GetEpochSegmentsRequest;
import io.pravega.controller.stream.api.grpc.v1.ControllerServiceGrpc;
import java.time.Duration;
import java.util.List;
import java.util.Optional;

/** What Millrace adds to a stream's configuration. To Pravega's client, these are unknown fields. */
final class Policy {
  // The numbers are those of StreamConfig and SegmentRange in Millrace's Controller.proto.
  private static final int KIND = 1007;
  private static final int WAS_COMPACTED = 1011;
  private static final int EARLIER_EPOCHS = 1018;
  private static final int TRANSACTION_LIFETIME_MS = 1019;
  private static final int EXPOSE_ENVELOPES = 1021;
  private static final int HAS_STEPS = 1027;
  private static final int PARTITION = 1002;

  final boolean isTopic;
  /** Also true for a topic. */
  final boolean hasMetadata;
  /** Whether the server can refuse Pravega's readers on this stream, now or after an update. */
  final boolean mayHideEnvelopes;
  final boolean wasCompacted;
  /** Whether steps write to it. Their outputs have the times of their inputs, which say nothing of their arrival. */
  final boolean hasSteps;
  /** Added to the epochs of this stream, it sorts them after those of the streams that it continues. */
  final long earlierEpochs;
  /** Empty for a Pravega server, which does not send it. */
  final Optional<Duration> transactionLifetime;

  private Policy(UnknownFieldSet fields) {
    String kind = ByteString.copyFrom(fields.getField(KIND).getLengthDelimitedList()).toStringUtf8();
    isTopic = kind.equals("topic");
    hasMetadata = isTopic || kind.equals("metadata");
    mayHideEnvelopes = fields.hasField(EXPOSE_ENVELOPES);
    wasCompacted = fields.getField(WAS_COMPACTED).getVarintList().contains(1L);
    hasSteps = fields.getField(HAS_STEPS).getVarintList().contains(1L);
    earlierEpochs = fields.getField(EARLIER_EPOCHS).getVarintList().stream().findAny().orElse(0L);
    transactionLifetime =
        fields.getField(TRANSACTION_LIFETIME_MS).getVarintList().stream().findAny().map(Duration::ofMillis);
  }

  /** Every stream of a Pravega server is one without metadata. */
  static Policy fetch(RemoteStream stream) {
    try {
      var method = ControllerServiceGrpc.getGetStreamConfigurationMethod();
      return new Policy(stream.call("describe", method, stream.info()).getUnknownFields());
    } catch (MillraceException error) {
      // Millrace shows the configuration to everyone who may list the segments, which the caller has just done.
      Code code = RemoteStream.code(error);
      boolean isBehindAlias = !stream.toString().equals(stream.options.storedStream());
      if (isBehindAlias || (code != Code.UNIMPLEMENTED && code != Code.PERMISSION_DENIED)) throw error;
      return new Policy(UnknownFieldSet.getDefaultInstance());
    }
  }

  /** The segments of a topic in one epoch, by partition. */
  static List<Segment> homes(RemoteStream stream, int epoch) {
    var request = GetEpochSegmentsRequest.newBuilder().setStreamInfo(stream.info()).setEpoch(epoch).build();
    var ranges = stream.call("describe", ControllerServiceGrpc.getGetEpochSegmentsMethod(), request)
        .getSegmentRangesList();
    Segment[] homes = new Segment[ranges.size()];
    for (var range : ranges) {
      int partition = range.getUnknownFields().getField(PARTITION).getVarintList().get(0).intValue();
      homes[partition] = stream.segment(range.getSegmentId().getSegmentId());
    }
    return List.of(homes);
  }
}
