package millrace.bench;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BiConsumer;
import java.util.function.IntConsumer;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.CloseOptions;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Kafka's own clients. */
record JavaClient(String brokers, String topic) implements Client {
  void createTopic() throws InterruptedException, ExecutionException {
    try (Admin admin = Admin.create(config())) {
      admin.createTopics(List.of(new NewTopic(topic, PARTITIONS, (short) 1))).all().get();
      // Kafka replies before its partitions have leaders.
      var ends = partitions().stream().collect(Collectors.toMap(partition -> partition, _ -> OffsetSpec.latest()));
      admin.listOffsets(ends).all().get();
    }
  }

  @Override
  public Writer writer(Map<String, String> settings, IntConsumer acknowledged) {
    Map<String, Object> config = config();
    config.putAll(settings);
    var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
    var failure = new AtomicReference<Exception>();
    return new Writer() {
      @Override
      public void send(int sequence, byte[] key, byte[] value) {
        producer.send(new ProducerRecord<>(topic, key, value), (_, error) -> {
          if (error == null) {
            acknowledged.accept(sequence);
          } else {
            failure.compareAndSet(null, error);
          }
        });
      }

      @Override
      public void flush() {
        producer.flush();
        if (failure.get() != null) {
          throw new IllegalStateException("A record of " + topic + " has failed: " + failure.get());
        }
      }

      @Override
      public void close() {
        producer.close();
      }
    };
  }

  @Override
  public Reader reader() {
    var consumer = new KafkaConsumer<>(config(), new ByteArrayDeserializer(), new ByteArrayDeserializer());
    int found = consumer.partitionsFor(topic).size();
    if (found != PARTITIONS) {
      throw new IllegalStateException(topic + " has " + found + " partitions, not " + PARTITIONS);
    }
    consumer.assign(partitions());
    consumer.seekToBeginning(partitions());
    return new Reader() {
      @Override
      public int poll(int timeoutMs, BiConsumer<byte[], byte[]> each) {
        var records = consumer.poll(Duration.ofMillis(timeoutMs));
        for (var record : records) {
          each.accept(record.key(), record.value());
        }
        return records.count();
      }

      @Override
      public void close() {
        // Otherwise it waits for its last Fetch, which the server holds for half a second.
        consumer.close(CloseOptions.timeout(Duration.ZERO));
      }
    };
  }

  private Map<String, Object> config() {
    return new HashMap<>(Map.of("bootstrap.servers", brokers));
  }

  private List<TopicPartition> partitions() {
    return IntStream.range(0, PARTITIONS).mapToObj(partition -> new TopicPartition(topic, partition)).toList();
  }
}
