package millrace.interop;

import java.time.Duration;
import java.util.Map;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.JoinWindows;

/**
 * {@code Join BROKERS STATE_DIRECTORY}: Kafka Streams writes the topic payments, and joins it with the topic orders. It does not
 * repartition either, so a key matches only if the writer of orders has chosen the same partition.
 */
public final class Join {
    public static void main(String[] args) {
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream("payers").selectKey((key, payer) -> payer).to("payments");
        builder.<String, String>stream("orders")
                .join(builder.<String, String>stream("payments"), (order, payer) -> order + " paid by " + payer,
                        JoinWindows.ofTimeDifferenceWithNoGrace(Duration.ofMinutes(10)))
                .to("paid_orders");
        new KafkaStreams(builder.build(), new StreamsConfig(Map.of(
                "bootstrap.servers", args[0],
                "state.dir", args[1],
                "application.id", "join",
                "processing.guarantee", "exactly_once_v2",
                "default.key.serde", Serdes.StringSerde.class,
                "default.value.serde", Serdes.StringSerde.class))).start();
    }
}
