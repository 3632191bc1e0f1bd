package io.millrace.kit;

import static io.millrace.kit.Await.unchecked;
import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import java.io.File;
import java.io.InputStream;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/**
 * A Millrace server in a child process, with an HTTP and a Kafka port. It runs from the repository that contains the
 * working directory, or from MILLRACE_HOME, on the Node of MILLRACE_NODE or of the PATH. The kit speaks only HTTP, so
 * it shares no code with the connectors and no libraries with the engines.
 */
public final class TestServer implements AutoCloseable {
  private static final String ADMIN_PASSWORD = "the password of admin";
  private static final String SCRIPT = "bin/millrace.js";
  private static TestServer shared;

  private final Path directory = unchecked(() -> Files.createTempDirectory("millrace-connectors-"));
  private final List<String> flags = new ArrayList<>();
  private final AtomicInteger streams = new AtomicInteger();
  private final Thread cleanUp = new Thread(this::delete);
  private final boolean secure;
  private final HttpClient http;
  private volatile Process process;
  private volatile JsonObject addresses;

  private TestServer(boolean secure, String... more) {
    this.secure = secure;
    Runtime.getRuntime().addShutdownHook(cleanUp);
    flags.addAll(List.of(more));
    HttpClient.Builder client = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1);
    if (secure) {
      command("", "cert", "tls");
      flags.addAll(List.of("--tls-cert", "tls/server.pem", "--tls-key", "tls/server-key.pem"));
      addUser("admin", ADMIN_PASSWORD, "update", "*");
      client.sslContext(unchecked(this::trustingContext));
    }
    http = client.build();
    restart();
  }

  /** Starts a server with more flags of {@code millrace serve}. */
  public static TestServer start(String... flags) {
    return new TestServer(false, flags);
  }

  /** Starts a server with TLS and authentication. {@link TestStream#options} has the credentials of its admin. */
  public static TestServer startSecure(String... flags) {
    return new TestServer(true, flags);
  }

  /** One server for all tests of this JVM, because a start takes seconds. Do not close it. Restart it after a kill. */
  public static synchronized TestServer shared() {
    if (shared == null) shared = start();
    return shared;
  }

  /** The value for the option {@code uri}. */
  public String uri() {
    return address("controller");
  }

  public String httpUri() {
    return address("http");
  }

  /** {@code HOST:PORT}. Topics are the streams of the scope {@code default}. */
  public String kafkaBootstrap() {
    return address("kafka");
  }

  /** Creates a stream with a new name in the scope {@code test}. */
  public TestStream createStream(int segments) {
    return createStream("test/a_stream-" + streams.incrementAndGet(), "{\"scaling\":{\"segments\":" + segments + "}}");
  }

  /** Creates a stream with {@code metadata: true} and a topic of three partitions. Their names have an underscore. */
  public List<TestStream> createWithMetadata() {
    return List.of(
        createStream("test/with_metadata-" + streams.incrementAndGet(), "{\"metadata\":true}"),
        createStream("test/a_topic-" + streams.incrementAndGet(), "{\"partitions\":3}"));
  }

  /** Creates {@code scope/name} with a stream policy in JSON. */
  public TestStream createStream(String name, String policy) {
    request("PUT", "/api/streams/" + name, policy);
    return stream(name);
  }

  /** A stream that something else creates, or that does not exist. */
  public TestStream stream(String name) {
    return new TestStream(this, name);
  }

  /** Copies a stream's events with {@code process()}, which only the TypeScript client has. Not for a secure server. */
  public void copyWithSteps(TestStream input, TestStream output) {
    String script = """
        const [client, uri, input, output] = process.argv.slice(1)
        const { connect } = await import(client)
        await using store = await connect(uri)
        const codec = { encode: (bytes) => bytes, decode: (bytes) => bytes }
        const copy = ({ value }, step) => step.write(store.stream(output, { codec }), value)
        await store.stream(input, { codec }).group('copy').process(copy, { until: 'tail' })
        """;
    String client = home().resolve("src/index.ts").toUri().toString();
    run("", node(List.of("--input-type=module", "--eval", script, client, uri(), input.name(), output.name())));
  }

  /** Adds a user who may {@code read}, {@code write} or {@code update} resources, and waits until the server knows. */
  public void addUser(String name, String password, String permission, String... resources) {
    command(password + "\n", "user", "add", name, "--password-stdin", "--data", "data");
    List<String> grant = new ArrayList<>(List.of("user", "grant", "--data", "data", name, permission));
    grant.addAll(List.of(resources));
    command("", grant.toArray(String[]::new));
    // A restart is the only way to know that the grant is loaded, whatever it permits.
    if (process != null) restart();
  }

  /** Sends SIGKILL, and waits for the exit. */
  public void kill() {
    if (process != null) process.destroyForcibly().onExit().join();
  }

  /** Kills the server if it runs, and starts it with the same data and ports. */
  public void restart() {
    kill();
    List<String> arguments = new ArrayList<>(List.of("serve", "--json", "--data", "data"));
    arguments.addAll(List.of("--controller-port", port("controller"), "--segment-store-port", port("segmentStore")));
    arguments.addAll(List.of("--http-port", port("http"), "--kafka-port", port("kafka")));
    // The tests read with Pravega's client, and count bytes.
    arguments.addAll(List.of("--default-kind", "plain"));
    arguments.addAll(flags);
    process = unchecked(() -> millrace(arguments).redirectOutput(directory.resolve("log").toFile()).start());
    Await.until("the server is ready", () -> {
      if (!process.isAlive()) throw new AssertionError("The server exited:\n" + log());
      log().lines().filter(line -> line.startsWith("{\"event\":\"ready\"") && line.endsWith("}"))
          .forEach(line -> addresses = JsonParser.parseString(line).getAsJsonObject());
      return log().contains("\"event\":\"ready\"") && addresses != null;
    });
  }

  /** Stops the server, keeps a copy of its directory or a backup, and starts it. The result puts that in place. */
  public Runnable save(boolean asBackup) {
    stop();
    if (asBackup) command("", "backup", "saved", "--data", "data");
    else copy(directory.resolve("data"), directory.resolve("saved"));
    restart();
    return () -> {
      kill();
      unchecked(() -> Files.move(directory.resolve("data"), directory.resolve("lost")));
      if (asBackup) command("", "restore", "saved", "--data", "data");
      else copy(directory.resolve("saved"), directory.resolve("data"));
      restart();
    };
  }

  private void stop() {
    process.destroy();
    process.onExit().join();
  }

  private static void copy(Path from, Path to) {
    try (Stream<Path> files = unchecked(() -> Files.walk(from))) {
      files.forEach(file -> unchecked(() -> Files.copy(file, to.resolve(from.relativize(file)))));
    }
  }

  /** The server's output since its last start. */
  public String log() {
    return unchecked(() -> new String(Files.readAllBytes(directory.resolve("log")), UTF_8));
  }

  /** Sends an HTTP request as the admin, with a JSON body or null. Returns the body, or throws unless it is a 2xx. */
  public String request(String method, String path, String json) {
    return request(method, path, "application/json", json);
  }

  /** The JSON object at a path, such as {@code /api/groups/test/billing}. */
  public JsonObject get(String path) {
    return JsonParser.parseString(request("GET", path, null)).getAsJsonObject();
  }

  String request(String method, String path, String type, String body) {
    HttpRequest.Builder request = HttpRequest.newBuilder(URI.create(httpUri() + path));
    if (body == null) request.method(method, HttpRequest.BodyPublishers.noBody());
    else request.method(method, HttpRequest.BodyPublishers.ofString(body)).header("Content-Type", type);
    String credentials = Base64.getEncoder().encodeToString(("admin:" + ADMIN_PASSWORD).getBytes(UTF_8));
    if (secure) request.header("Authorization", "Basic " + credentials);
    HttpResponse<String> response = unchecked(() -> http.send(request.build(), HttpResponse.BodyHandlers.ofString()));
    if (response.statusCode() / 100 == 2) return response.body();
    throw new IllegalStateException(method + " " + path + ": " + response.statusCode() + " " + response.body());
  }

  Map<String, String> options() {
    Map<String, String> options = new HashMap<>(Map.of("uri", uri()));
    if (secure) options.putAll(Map.of("username", "admin", "password", ADMIN_PASSWORD, "tls.ca-file", caFile()));
    return options;
  }

  @Override
  public void close() {
    Runtime.getRuntime().removeShutdownHook(cleanUp);
    delete();
  }

  private void delete() {
    kill();
    try (Stream<Path> files = unchecked(() -> Files.walk(directory))) {
      files.sorted(Comparator.reverseOrder()).map(Path::toFile).forEach(File::delete);
    }
  }

  private String address(String name) {
    return addresses.get(name).getAsString();
  }

  private String port(String name) {
    return addresses == null ? "0" : address(name).replaceAll(".*:", "");
  }

  private String caFile() {
    return directory.resolve("tls/ca.pem").toString();
  }

  private SSLContext trustingContext() throws Exception {
    KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
    store.load(null, null);
    try (InputStream pem = Files.newInputStream(Path.of(caFile()))) {
      store.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(pem));
    }
    TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    trust.init(store);
    SSLContext context = SSLContext.getInstance("TLS");
    context.init(null, trust.getTrustManagers(), null);
    return context;
  }

  private void command(String input, String... arguments) {
    run(input, millrace(List.of(arguments)));
  }

  private static void run(String input, ProcessBuilder builder) {
    unchecked(() -> {
      Process command = builder.start();
      command.getOutputStream().write(input.getBytes(UTF_8));
      command.getOutputStream().close();
      String output = new String(command.getInputStream().readAllBytes(), UTF_8);
      if (command.waitFor() != 0) throw new AssertionError(builder.command() + " failed:\n" + output);
      return output;
    });
  }

  private static Path home() {
    Path home = Path.of(System.getenv().getOrDefault("MILLRACE_HOME", "")).toAbsolutePath();
    while (home != null && !Files.exists(home.resolve(SCRIPT))) home = home.getParent();
    if (home == null) throw new IllegalStateException("Run the tests inside the repository, or set MILLRACE_HOME");
    return home;
  }

  private ProcessBuilder millrace(List<String> arguments) {
    List<String> command = new ArrayList<>(List.of(home().resolve(SCRIPT).toString()));
    command.addAll(arguments);
    return node(command);
  }

  private ProcessBuilder node(List<String> arguments) {
    List<String> command = new ArrayList<>();
    command.add(System.getenv().getOrDefault("MILLRACE_NODE", "node"));
    command.addAll(arguments);
    ProcessBuilder builder = new ProcessBuilder(command).directory(directory.toFile()).redirectErrorStream(true);
    // The server would take these variables as its settings.
    builder.environment().keySet().removeIf(name -> name.startsWith("MILLRACE_"));
    return builder;
  }
}
