package io.millrace.connectors;

import io.pravega.client.ClientConfig;
import io.pravega.client.connection.impl.ConnectionPool;
import io.pravega.client.connection.impl.ConnectionPoolImpl;
import io.pravega.client.connection.impl.SocketConnectionFactoryImpl;
import io.pravega.client.control.impl.ControllerImpl;
import io.pravega.client.control.impl.ControllerImplConfig;
import io.pravega.client.stream.EventWriterConfig;
import io.pravega.shared.security.auth.DefaultCredentials;
import java.net.URI;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ScheduledExecutorService;

/** The sockets and threads for one server and user, shared by all clients of this class loader. */
final class Connection {
  /** Together, these make requests outlast an outage of about a minute. */
  static final int ATTEMPTS = 65;
  static final int BACKOFF_MILLIS_MAX = 1000;
  /** Without pooling, each segment of each transaction would open its own socket and thread. */
  static final EventWriterConfig WRITER_CONFIG = EventWriterConfig.builder()
      .enableConnectionPooling(true).enableLargeEvents(true)
      .initialBackoffMillis(10).backoffMultiple(2).maxBackoffMillis(BACKOFF_MILLIS_MAX).retryAttempts(ATTEMPTS)
      .build();
  private static final Map<List<?>, Connection> OPEN = new HashMap<>();

  final ConnectionPool pool;
  final ControllerImpl controller;
  final ScheduledExecutorService executor;
  private final List<?> key;
  private int users;

  private Connection(List<?> key, Options options) {
    this.key = key;
    ClientConfig.ClientConfigBuilder builder = ClientConfig.builder().controllerURI(URI.create(options.uri()));
    options.get(Options.TLS_CA_FILE).ifPresent(builder::trustStore);
    options.get(Options.USERNAME)
        .ifPresent(user -> builder.credentials(new DefaultCredentials(options.get(Options.PASSWORD).get(), user)));
    ClientConfig config = builder.build();
    pool = new ConnectionPoolImpl(config, new SocketConnectionFactoryImpl(config));
    executor = pool.getInternalExecutor();
    ControllerImplConfig retrying = ControllerImplConfig.builder().clientConfig(config).timeoutMillis(30_000)
        .initialBackoffMillis(10).backoffMultiple(2).maxBackoffMillis(BACKOFF_MILLIS_MAX).retryAttempts(ATTEMPTS)
        .build();
    controller = new ControllerImpl(retrying, executor);
  }

  static Connection acquire(Options options) {
    List<?> key = List.of(
        options.uri(), options.get(Options.USERNAME), options.get(Options.PASSWORD), options.get(Options.TLS_CA_FILE));
    Thread thread = Thread.currentThread();
    ClassLoader loader = thread.getContextClassLoader();
    // gRPC finds its providers through the context class loader, which an engine may have set to its own.
    thread.setContextClassLoader(Connection.class.getClassLoader());
    try {
      synchronized (OPEN) {
        Connection connection = OPEN.computeIfAbsent(key, unused -> new Connection(key, options));
        connection.users++;
        return connection;
      }
    } catch (RuntimeException error) {
      throw new MillraceException("Cannot connect to " + options.uri() + " for stream " + options.stream() + ": "
          + error.getMessage() + ". Check the options 'uri' and 'tls.ca-file'", error);
    } finally {
      thread.setContextClassLoader(loader);
    }
  }

  void release() {
    synchronized (OPEN) {
      if (--users > 0) return;
      OPEN.remove(key);
    }
    // Engines interrupt the tasks that they cancel, and an interrupt would cut the shutdown short.
    boolean interrupted = Thread.interrupted();
    controller.close();
    pool.close();
    if (interrupted) Thread.currentThread().interrupt();
  }
}
