package millrace.bench;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiConsumer;
import java.util.function.IntConsumer;
import java.util.stream.Collectors;

/**
 * The load generator of the part {@code kafka-clients}. Its argument is the file with the values. It runs a command for
 * each line of stdin, and ends at the first error. {@code bench/clients/orders-load.ts} describes the commands.
 */
public final class OrdersLoad {
  private static final int SILENCE_MS_MAX = 60_000;
  /** How long a reader that has all records waits for one too many. */
  private static final int SURPLUS_MS = 50;
  private static final int RECORDS_PER_CLOCK_READING = 100;

  private final Orders orders;
  private Client client;
  private Client.Writer writer;
  private int written;
  private volatile IntConsumer acknowledged;

  private OrdersLoad(Orders orders) {
    this.orders = orders;
  }

  public static void main(String[] args) {
    try (var lines = new BufferedReader(new InputStreamReader(System.in))) {
      var load = new OrdersLoad(new Orders(Path.of(args[0])));
      for (String line = lines.readLine(); line != null; line = lines.readLine()) {
        System.out.println("{\"event\":\"done\",\"result\":{" + load.run(line.split(" ")) + "}}");
      }
    } catch (Exception error) {
      error.printStackTrace();
      System.exit(1);
    }
  }

  /** Returns the fields of the result. */
  private String run(String[] words) throws Exception {
    return switch (words[0]) {
      case "create" -> {
        new JavaClient(words[1], words[2]).createTopic();
        yield "";
      }
      case "open" -> open(clientOf(words), Arrays.stream(words).skip(4)
          .map(setting -> setting.split("="))
          .collect(Collectors.toMap(setting -> setting[0], setting -> setting[1])));
      case "produce" -> produce(Long.parseLong(words[1]), Integer.parseInt(words[2]));
      case "pace" -> pace(Integer.parseInt(words[1]), Integer.parseInt(words[2]), Integer.parseInt(words[3]));
      case "consume" -> consume(clientOf(words), Integer.parseInt(words[4]));
      default -> throw new IllegalArgumentException("Unknown command " + words[0]);
    };
  }

  private static Client clientOf(String[] words) {
    return words[1].equals("java") ? new JavaClient(words[2], words[3]) : new Librdkafka(words[2], words[3]);
  }

  private String open(Client chosen, Map<String, String> settings) {
    client = chosen;
    written = 0;
    acknowledged = _ -> { };
    writer = client.writer(settings, sequence -> acknowledged.accept(sequence));
    send(Orders.KEYS);
    writer.flush();
    return "";
  }

  private void send(int count) {
    for (int end = written + count; written < end; written++) {
      writer.send(written, orders.key(written), orders.value(written));
    }
  }

  private String produce(long ms, int writtenMax) {
    int first = written;
    long start = System.nanoTime();
    while (written < writtenMax && System.nanoTime() - start < ms * 1_000_000) {
      send(Math.min(RECORDS_PER_CLOCK_READING, writtenMax - written));
    }
    writer.flush();
    String result = rate(written - first, start);
    writer.close();
    return result + ",\"written\":" + written;
  }

  private String consume(Client chosen, int count) {
    Orders.Check check = orders.new Check(count);
    try (Client.Reader reader = chosen.reader()) {
      long start = System.nanoTime();
      read(reader, check, 0, _ -> { });
      String result = rate(count, start);
      reader.poll(SURPLUS_MS, check::accept);
      return result;
    }
  }

  /** Reads until only {@code left} records are missing. */
  private static void read(Client.Reader reader, Orders.Check check, int left, IntConsumer each) {
    BiConsumer<byte[], byte[]> checked = (key, value) -> each.accept(check.accept(key, value));
    while (check.missing() > left) {
      if (reader.poll(SILENCE_MS_MAX, checked) == 0) {
        throw new IllegalStateException(check.missing() - left + " acknowledged records were not read");
      }
    }
  }

  private String pace(int perSecond, int warmup, int measured) {
    int first = written;
    int count = warmup + measured;
    long intervalNs = 1_000_000_000L / perSecond;
    long[] acknowledgedAt = new long[count];
    long[] readAt = new long[count];
    acknowledged = sequence -> acknowledgedAt[sequence - first] = System.nanoTime();
    Orders.Check check = orders.new Check(first + count);
    try (Client.Reader reader = client.reader()) {
      read(reader, check, count, _ -> { });
      var reading = CompletableFuture.runAsync(
          () -> read(reader, check, 0, sequence -> readAt[sequence - first] = System.nanoTime()),
          Thread.ofPlatform().daemon()::start);
      long start = System.nanoTime();
      for (int nth = 0; nth < count; nth++) {
        long due = start + nth * intervalNs;
        while (System.nanoTime() < due) {
          LockSupport.parkNanos(due - System.nanoTime());
        }
        send(1);
      }
      writer.flush();
      writer.close();
      reading.join();
      for (int nth = 0; nth < count; nth++) {
        acknowledgedAt[nth] -= start + nth * intervalNs;
        readAt[nth] -= start + nth * intervalNs;
      }
    }
    return "\"ackMs\":" + percentiles(acknowledgedAt, warmup) + ",\"endToEndMs\":" + percentiles(readAt, warmup);
  }

  private static String rate(int records, long startNs) {
    return "\"records\":" + records + ",\"seconds\":" + (System.nanoTime() - startNs) / 1e9;
  }

  private static String percentiles(long[] ns, int skipped) {
    double[] ms = Arrays.stream(ns).skip(skipped).sorted().mapToDouble(one -> one / 1e6).toArray();
    return "{\"p50\":" + ms[ms.length / 2] + ",\"p99\":" + ms[(int) (ms.length * 0.99)] + "}";
  }
}
