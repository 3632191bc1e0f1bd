package millrace.interop;

import java.util.Map;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.KStream;

/** {@code Billing BROKERS STATE_DIRECTORY}: what {@code queues/billing-worker.ts} does, with Kafka Streams. */
public final class Billing {
    public static void main(String[] args) {
        StreamsBuilder builder = new StreamsBuilder();
        KStream<String, String> orders = builder.stream("orders");
        orders.to("their-audit");
        orders.groupByKey().reduce((sum, cents) -> Long.toString(Long.parseLong(sum) + Long.parseLong(cents)))
                .toStream().to("their-bills");
        KafkaStreams streams = new KafkaStreams(builder.build(), new StreamsConfig(Map.of(
                "bootstrap.servers", args[0],
                "state.dir", args[1],
                "application.id", "their-billing",
                "processing.guarantee", "exactly_once_v2",
                "default.key.serde", Serdes.StringSerde.class,
                "default.value.serde", Serdes.StringSerde.class,
                // Without a cache, every running total is in the output.
                "statestore.cache.max.bytes", 0,
                "consumer.session.timeout.ms", 10_000)));
        streams.setUncaughtExceptionHandler(error -> StreamThreadExceptionResponse.REPLACE_THREAD);
        streams.start();
    }
}
