package io.millrace.flink.source;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.sun.net.httpserver.HttpsConfigurator;
import com.sun.net.httpserver.HttpsServer;
import io.millrace.flink.Flink;
import io.millrace.flink.ParallelismFollower;
import io.millrace.kit.Await;
import io.millrace.kit.TestStream;
import java.io.File;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import org.apache.flink.api.common.JobID;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.util.ExceptionUtils;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Flink requires mutual TLS. A proxy in front of it has TLS too, and requires a login. */
@Timeout(300)
class FollowerSecurityTest {
  private static final String SECRET = "s3cret-word";

  @TempDir static Path directory;
  private static Flink flink;
  private static HttpsServer proxy;
  private static TestStream stream;
  private static JobID job;
  private static volatile String login;

  @BeforeAll
  static void start() throws Exception {
    for (String name : List.of("flink", "follower")) {
      Process keytool = new ProcessBuilder(tool("keytool"), "-genkeypair", "-alias", name, "-keyalg", "RSA",
          "-dname", "CN=" + name, "-ext", "SAN=ip:127.0.0.1", "-keystore", file(name), "-storepass", SECRET).start();
      assertEquals(0, keytool.waitFor());
    }
    KeyStore trusted = KeyStore.getInstance("PKCS12");
    trusted.load(null, null);
    for (String name : List.of("flink", "follower")) trusted.setCertificateEntry(name, load(name).getCertificate(name));
    try (var out = Files.newOutputStream(directory.resolve("trusted"))) {
      trusted.store(out, SECRET.toCharArray());
    }
    Files.writeString(directory.resolve("ca.pem"), "-----BEGIN CERTIFICATE-----\n"
        + Base64.getMimeEncoder().encodeToString(trusted.getCertificate("flink").getEncoded())
        + "\n-----END CERTIFICATE-----\n");
    flink = Flink.start(8, Flink.config(
        "jobmanager.scheduler", "adaptive",
        "jobmanager.adaptive-scheduler.scaling-interval.min", "0s",
        // Current JVMs disable the only cipher suite that Flink 1.20 offers by default.
        "security.ssl.algorithms", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        "security.ssl.rest.enabled", "true",
        "security.ssl.rest.authentication-enabled", "true",
        "security.ssl.rest.keystore", file("flink"),
        "security.ssl.rest.keystore-password", SECRET,
        "security.ssl.rest.key-password", SECRET,
        "security.ssl.rest.truststore", file("trusted"),
        "security.ssl.rest.truststore-password", SECRET));
    startProxy();
    stream = Sources.history(10, 1);
    StreamExecutionEnvironment env = flink.env(1);
    Output output = Output.of(Sources.read(env, stream));
    job = env.executeAsync().getJobID();
    output.await(10);
  }

  private static void startProxy() throws Exception {
    KeyManagerFactory keys = KeyManagerFactory.getInstance("PKIX");
    keys.init(load("flink"), SECRET.toCharArray());
    TrustManagerFactory trust = TrustManagerFactory.getInstance("PKIX");
    trust.init(load("trusted"));
    SSLContext tls = SSLContext.getInstance("TLS");
    tls.init(keys.getKeyManagers(), trust.getTrustManagers(), null);
    HttpClient http = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).sslContext(tls).build();
    proxy = HttpsServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    proxy.setHttpsConfigurator(new HttpsConfigurator(tls));
    proxy.createContext("/flink", exchange -> {
      String given = String.valueOf(exchange.getRequestHeaders().getFirst("Authorization"));
      var body = HttpRequest.BodyPublishers.ofByteArray(exchange.getRequestBody().readAllBytes());
      var target = URI.create(flink.restUri() + exchange.getRequestURI().getPath().substring("/flink".length()));
      var request = HttpRequest.newBuilder(target).method(exchange.getRequestMethod(), body).build();
      var response = given.equals(login) ? http.sendAsync(request, HttpResponse.BodyHandlers.ofString()).join() : null;
      exchange.sendResponseHeaders(response == null ? 401 : response.statusCode(), 0);
      exchange.getResponseBody().write((response == null ? "Refused: " + given : response.body()).getBytes(UTF_8));
      exchange.close();
    });
    proxy.start();
  }

  @AfterAll
  static void stop() throws Exception {
    proxy.stop(0);
    flink.close();
  }

  @Test
  @DisplayName("flink follower: its process scales a job over mutual TLS, with passwords from variables")
  void mutualTls() throws Exception {
    List<String> command = new ArrayList<>(List.of(
        tool("java"), "-cp", System.getProperty("java.class.path"), ParallelismFollower.class.getName()));
    options("rest-uri", flink.restUri(), "rest-truststore", file("trusted"), "rest-keystore", file("follower"))
        .forEach((key, value) -> command.addAll(List.of("--" + key, value)));
    var builder = new ProcessBuilder(command).redirectErrorStream(true).redirectOutput(new File(file("log")));
    builder.environment().put("MILLRACE_REST_TRUSTSTORE_PASSWORD", SECRET);
    builder.environment().put("MILLRACE_REST_KEYSTORE_PASSWORD", SECRET);
    Process follower = builder.start();
    try {
      assertFollows(follower.onExit());
    } finally {
      follower.destroyForcibly().waitFor();
    }
    assertThat(Files.readString(directory.resolve("log"))).contains("https://").doesNotContain(SECRET);
  }

  @Test
  @DisplayName("flink follower: logs in at a proxy with a password, or with a token whose file changes")
  void logins() throws Exception {
    ExecutorService thread = Executors.newSingleThreadExecutor();
    try {
      login = "Basic " + Base64.getEncoder().encodeToString(("ada:" + SECRET).getBytes(UTF_8));
      var basic = thread.submit(() -> run("rest-username", "ada", "rest-password", SECRET));
      assertFollows(basic);
      basic.cancel(true);
      rotate("first");
      var bearer = thread.submit(() -> run("rest-token-file", file("token")));
      assertFollows(bearer);
      rotate("second");
      assertFollows(bearer);
    } finally {
      thread.shutdownNow();
    }
  }

  @Test
  @DisplayName("flink follower: a failure of TLS or of the login names the option, and no secret")
  void failures() {
    assertRefused("'rest-truststore'", "rest-uri", flink.restUri(), "rest-truststore", null,
        "rest-keystore", file("follower"), "rest-keystore-password", SECRET);
    assertRefused("'rest-keystore'", "rest-uri", flink.restUri());
    for (String path : List.of("rest-token-file", "rest-truststore", "rest-keystore"))
      assertRefused("'" + path + "'", path, SECRET);
    assertRefused("'rest-uri'", "rest-uri", "https://ada:" + SECRET);
    assertRefused("matching localhost", "rest-uri", flink.restUri().replace("127.0.0.1", "localhost"));
    assertRefused("'rest-uri'", "rest-uri", flink.restUri().replace("https", "http"), "rest-truststore", null);
    assertRefused("'rest-truststore-password'", "rest-truststore", file("trusted"));
    assertRefused("'rest-keystore-password'", "rest-keystore", file("follower"), "rest-keystore-password", SECRET + 1);
    assertRefused("status 401", "rest-token", SECRET);
    assertRefused("one word", "rest-token", SECRET + "\nx");
    assertRefused("'rest-username'", "rest-uri", "https://ada:" + SECRET + "@flink");
    assertRefused("unencrypted", "rest-uri", "http://localhost.example", "rest-truststore", null, "rest-token", SECRET);
    Sources.assertFails(() -> ParallelismFollower.main(new String[] {"--rest-token", SECRET}), "MILLRACE_REST_TOKEN");
  }

  private static void assertRefused(String text, String... more) {
    Exception error = assertThrows(Exception.class, () -> run(more));
    assertThat(error).hasMessageContaining(text);
    assertThat(ExceptionUtils.stringifyException(error)).doesNotContain(SECRET);
  }

  private static void assertFollows(Future<?> follower) {
    int segments = stream.segments() + 1;
    stream.scale(segments);
    Await.until("the job has followed", () -> {
      if (follower.isDone()) throw new AssertionError("The follower has ended: " + follower.get());
      return FollowerTest.parallelism(flink, job, "events") == segments;
    });
  }

  private static void rotate(String token) throws IOException {
    login = "Bearer " + token;
    Files.writeString(directory.resolve("token"), token + "\n");
  }

  private static Void run(String... more) throws InterruptedException {
    new ParallelismFollower(options(more)).run();
    return null;
  }

  /** By default, the options lead to the proxy. */
  private static Map<String, String> options(String... more) {
    Map<String, String> options = stream.options("job", job.toString(), "stable-for", "0s",
        "rest-uri", "https://127.0.0.1:" + proxy.getAddress().getPort() + "/flink", "rest-truststore", file("ca.pem"));
    options.putAll(stream.options(more));
    return options;
  }

  private static KeyStore load(String name) throws Exception {
    return KeyStore.getInstance(new File(file(name)), SECRET.toCharArray());
  }

  private static String file(String name) {
    return directory.resolve(name).toString();
  }

  private static String tool(String name) {
    return Path.of(System.getProperty("java.home"), "bin", name).toString();
  }
}
