package millrace.bench;

import static java.lang.foreign.ValueLayout.JAVA_BYTE;
import static java.lang.foreign.ValueLayout.JAVA_INT;
import static java.lang.foreign.ValueLayout.JAVA_LONG;

import java.lang.foreign.Arena;
import java.lang.foreign.FunctionDescriptor;
import java.lang.foreign.Linker;
import java.lang.foreign.MemoryLayout;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.SymbolLookup;
import java.lang.invoke.MethodHandle;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiConsumer;
import java.util.function.IntConsumer;

/**
 * librdkafka, from the file in the system property {@code librdkafka}. Calling it from here gives both clients the same
 * records, clocks and checks. Pointers are longs, so that a call allocates nothing.
 */
@SuppressWarnings("restricted")
record Librdkafka(String brokers, String topic) implements Client {
  private static final SymbolLookup LIBRARY =
      SymbolLookup.libraryLookup(Path.of(System.getProperty("librdkafka")), Arena.global());
  private static final MemorySegment MEMORY = MemorySegment.NULL.reinterpret(Long.MAX_VALUE);

  private static final MethodHandle CONF_NEW = function("conf_new", "L");
  private static final MethodHandle CONF_SET = function("conf_set", "ILLLLL");
  private static final MethodHandle CONF_SET_EVENTS = function("conf_set_events", "VLI");
  private static final MethodHandle NEW = function("new", "LILLL");
  private static final MethodHandle DESTROY = function("destroy", "VL");
  private static final MethodHandle TOPIC_NEW = function("topic_new", "LLLL");
  private static final MethodHandle TOPIC_DESTROY = function("topic_destroy", "VL");
  private static final MethodHandle METADATA = function("metadata", "ILILLI");
  private static final MethodHandle METADATA_DESTROY = function("metadata_destroy", "VL");
  private static final MethodHandle QUEUE_GET_MAIN = function("queue_get_main", "LL");
  private static final MethodHandle QUEUE_NEW = function("queue_new", "LL");
  private static final MethodHandle QUEUE_POLL = function("queue_poll", "LLI");
  private static final MethodHandle QUEUE_DESTROY = function("queue_destroy", "VL");
  private static final MethodHandle EVENT_MESSAGE_NEXT = function("event_message_next", "LL");
  private static final MethodHandle EVENT_DESTROY = function("event_destroy", "VL");
  private static final MethodHandle PRODUCE = function("produce", "ILIILLLLL");
  private static final MethodHandle FLUSH = function("flush", "ILI");
  private static final MethodHandle CONSUME_START_QUEUE = function("consume_start_queue", "ILILL");
  private static final MethodHandle CONSUME_QUEUE = function("consume_queue", "LLI");
  private static final MethodHandle CONSUME_STOP = function("consume_stop", "ILI");
  private static final MethodHandle MESSAGE_DESTROY = function("message_destroy", "VL");
  private static final MethodHandle LAST_ERROR = function("last_error", "I");
  private static final MethodHandle ERR2STR = function("err2str", "LI");

  // The constants of rdkafka.h.
  private static final int PRODUCER = 0;
  private static final int CONSUMER = 1;
  private static final int EVENT_DR = 1;
  private static final int PARTITION_UA = -1;
  private static final int MSG_F_COPY = 2;
  private static final int ERR_QUEUE_FULL = -184;

  // The offsets in rd_kafka_message_t, which begins with the error. A length follows its pointer.
  private static final int PAYLOAD = 24;
  private static final int KEY = 40;
  private static final int OPAQUE = 64;

  private static final int TIMEOUT_MS = 60_000;
  private static final int BUFFER_BYTES = 1024;
  private static final int POLL_RECORDS_MAX = 500;

  /** The signature has the result and then the parameters: V is void, I an int, and L a long or a pointer. */
  private static MethodHandle function(String name, String signature) {
    MemoryLayout[] types =
        signature.chars().mapToObj(type -> type == 'I' ? JAVA_INT : JAVA_LONG).toArray(MemoryLayout[]::new);
    var descriptor = FunctionDescriptor.of(types[0], Arrays.copyOfRange(types, 1, types.length));
    return Linker.nativeLinker().downcallHandle(
        LIBRARY.findOrThrow("rd_kafka_" + name),
        signature.startsWith("V") ? descriptor.dropReturnLayout() : descriptor);
  }

  /** For the calls whose speed does not matter. */
  private static Object call(MethodHandle function, Object... args) {
    try {
      return function.invokeWithArguments(args);
    } catch (Throwable error) {
      throw unchecked(error);
    }
  }

  private static RuntimeException unchecked(Throwable error) {
    return error instanceof RuntimeException runtime ? runtime : new IllegalStateException(error);
  }

  private static void check(int error, String what) {
    if (error != 0) {
      String reason = MEMORY.getString((long) call(ERR2STR, error));
      throw new IllegalStateException("librdkafka cannot " + what + ": " + reason);
    }
  }

  @Override
  public Writer writer(Map<String, String> settings, IntConsumer acknowledged) {
    var all = new HashMap<>(settings);
    // As in Java's client. Without it, a retry can change a key's order.
    all.put("enable.idempotence", "true");
    return new Producer(connect(PRODUCER, all), acknowledged);
  }

  @Override
  public Reader reader() {
    // By default it stops fetching for a second whenever its queue is full.
    return new Consumer(connect(CONSUMER, Map.of("fetch.queue.backoff.ms", "10")));
  }

  private Handles connect(int type, Map<String, String> settings) {
    var all = new HashMap<>(settings);
    all.put("bootstrap.servers", brokers);
    try (Arena arena = Arena.ofConfined()) {
      MemorySegment out = arena.allocate(BUFFER_BYTES, Long.BYTES);
      long conf = (long) call(CONF_NEW);
      all.forEach((name, value) -> {
        long nameAt = arena.allocateFrom(name).address();
        long valueAt = arena.allocateFrom(value).address();
        if ((int) call(CONF_SET, conf, nameAt, valueAt, out.address(), out.byteSize()) != 0) {
          throw new IllegalArgumentException(out.getString(0));
        }
      });
      call(CONF_SET_EVENTS, conf, EVENT_DR);
      long client = (long) call(NEW, type, conf, out.address(), out.byteSize());
      if (client == 0) {
        throw new IllegalStateException(out.getString(0));
      }
      long handle = (long) call(TOPIC_NEW, client, arena.allocateFrom(topic).address(), 0L);
      check((int) call(METADATA, client, 0, handle, out.address(), TIMEOUT_MS), "look up " + topic);
      call(METADATA_DESTROY, out.get(JAVA_LONG, 0));
      return new Handles(client, handle, (long) call(type == PRODUCER ? QUEUE_GET_MAIN : QUEUE_NEW, client));
    }
  }

  private record Handles(long client, long topic, long queue) {
    void destroy() {
      call(QUEUE_DESTROY, queue);
      call(TOPIC_DESTROY, topic);
      call(DESTROY, client);
    }
  }

  private static final class Producer implements Writer {
    private final Handles handles;
    private final MemorySegment buffer = Arena.ofAuto().allocate(BUFFER_BYTES);
    private final CompletableFuture<Void> reports;
    private volatile boolean isClosed;
    private volatile int failure;

    Producer(Handles handles, IntConsumer acknowledged) {
      this.handles = handles;
      reports = CompletableFuture.runAsync(() -> {
        while (!isClosed) {
          report(acknowledged);
        }
      }, Thread.ofPlatform().daemon()::start);
    }

    private void report(IntConsumer acknowledged) {
      try {
        long event = (long) QUEUE_POLL.invokeExact(handles.queue, 50);
        if (event == 0) {
          return;
        }
        long message = (long) EVENT_MESSAGE_NEXT.invokeExact(event);
        for (; message != 0; message = (long) EVENT_MESSAGE_NEXT.invokeExact(event)) {
          int error = MEMORY.get(JAVA_INT, message);
          if (error == 0) {
            acknowledged.accept((int) MEMORY.get(JAVA_LONG, message + OPAQUE));
          } else {
            failure = error;
          }
        }
        EVENT_DESTROY.invokeExact(event);
      } catch (Throwable error) {
        throw unchecked(error);
      }
    }

    @Override
    public void send(int sequence, byte[] key, byte[] value) {
      MemorySegment.copy(key, 0, buffer, JAVA_BYTE, 0, key.length);
      MemorySegment.copy(value, 0, buffer, JAVA_BYTE, key.length, value.length);
      long keyAt = buffer.address();
      try {
        while ((int) PRODUCE.invokeExact(handles.topic, PARTITION_UA, MSG_F_COPY,
            keyAt + key.length, (long) value.length, keyAt, (long) key.length, (long) sequence) != 0) {
          int error = (int) LAST_ERROR.invokeExact();
          check(error == ERR_QUEUE_FULL ? 0 : error, "produce");
          LockSupport.parkNanos(1_000_000);
        }
      } catch (Throwable error) {
        throw unchecked(error);
      }
    }

    @Override
    public void flush() {
      check((int) call(FLUSH, handles.client, TIMEOUT_MS), "flush");
      check(failure, "deliver a record");
    }

    @Override
    public void close() {
      isClosed = true;
      reports.join();
      handles.destroy();
    }
  }

  private record Consumer(Handles handles) implements Reader {
    Consumer {
      for (int partition = 0; partition < PARTITIONS; partition++) {
        if ((int) call(CONSUME_START_QUEUE, handles.topic, partition, 0L, handles.queue) != 0) {
          check((int) call(LAST_ERROR), "start to consume");
        }
      }
    }

    @Override
    public int poll(int timeoutMs, BiConsumer<byte[], byte[]> each) {
      try {
        int count = 0;
        for (; count < POLL_RECORDS_MAX; count++) {
          int waitMs = count == 0 ? timeoutMs : 0;
          long message = (long) CONSUME_QUEUE.invokeExact(handles.queue, waitMs);
          if (message == 0) {
            break;
          }
          try {
            check(MEMORY.get(JAVA_INT, message), "consume");
            each.accept(bytesAt(message + KEY), bytesAt(message + PAYLOAD));
          } finally {
            // Closing waits for every message.
            MESSAGE_DESTROY.invokeExact(message);
          }
        }
        return count;
      } catch (Throwable error) {
        throw unchecked(error);
      }
    }

    private static byte[] bytesAt(long field) {
      byte[] bytes = new byte[(int) MEMORY.get(JAVA_LONG, field + Long.BYTES)];
      MemorySegment.copy(MEMORY, JAVA_BYTE, MEMORY.get(JAVA_LONG, field), bytes, 0, bytes.length);
      return bytes;
    }

    @Override
    public void close() {
      for (int partition = 0; partition < PARTITIONS; partition++) {
        call(CONSUME_STOP, handles.topic, partition);
      }
      handles.destroy();
    }
  }
}
