package io.millrace.flink;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.millrace.connectors.Options;
import java.io.ByteArrayInputStream;
import java.io.File;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.nio.file.InvalidPathException;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.KeyStoreException;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.Base64;
import java.util.Set;
import java.util.stream.Stream;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.ObjectMapper;

/** Calls Flink's REST API. No message contains a secret. {@link ParallelismFollower} documents the options. */
final class FlinkRest {
  static final Set<String> KEYS =
      Set.of("rest-uri", "rest-truststore", "rest-keystore", "rest-username", "rest-token-file");
  static final Set<String> SECRETS =
      Set.of("rest-truststore-password", "rest-keystore-password", "rest-key-password", "rest-password", "rest-token");

  private static final ObjectMapper JSON = new ObjectMapper();
  private static final Duration TIMEOUT = Duration.ofSeconds(30);

  final String uri;
  private final Options options;
  /** It follows no redirects, so a login reaches only {@link #uri}. */
  private final HttpClient http;

  /** @throws IllegalArgumentException if the options contradict each other, or a store cannot be opened */
  FlinkRest(Options options) {
    this.options = options;
    uri = options.get("rest-uri").orElse("http://localhost:8081").replaceAll("/$", "");
    require(uri.matches("https?://([\\w.-]+|\\[[\\w:.%-]+])(:\\d{1,5})?(/[^@?#\\s]*)?"),
        "Set 'rest-uri' to http://HOST:PORT or https://HOST:PORT. For a login, use 'rest-username' or 'rest-token'");
    require(has("rest-username") == has("rest-password"), "Set both 'rest-username' and 'rest-password', or neither");
    long logins = Stream.of("rest-username", "rest-token", "rest-token-file").filter(this::has).count();
    require(logins <= 1, "Set only one of 'rest-username', 'rest-token' and 'rest-token-file'");
    boolean hasStore = has("rest-truststore") || has("rest-keystore");
    if (uri.startsWith("http:")) {
      require(!hasStore, "A trust store or a key store needs TLS. Set 'rest-uri' to https://HOST:PORT");
      require(logins == 0 || uri.matches("http://(localhost|127(\\.\\d+){3}|\\[::1])([:/].*)?"),
          "The login would cross the network unencrypted. Set 'rest-uri' to https://HOST:PORT");
    }
    HttpClient.Builder builder = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1);
    http = (hasStore ? builder.sslContext(tls()) : builder).build();
  }

  /** @param advice what to do if Flink itself refuses the request */
  JsonNode request(String method, String path, JsonNode body, String advice) throws IOException, InterruptedException {
    HttpRequest.Builder request = HttpRequest.newBuilder(URI.create(uri + path))
        .timeout(TIMEOUT)
        .method(method, HttpRequest.BodyPublishers.ofString(body == null ? "" : body.toString()));
    String authorization = authorization();
    if (authorization != null) request.header("Authorization", authorization);
    HttpResponse<String> response;
    try {
      response = http.send(request.build(), HttpResponse.BodyHandlers.ofString());
    } catch (IOException error) {
      String more = uri.startsWith("https:") ? ", 'rest-truststore', and for mutual TLS 'rest-keystore'" : "";
      throw new IOException("Cannot reach Flink at " + uri + " (" + error + "). Check 'rest-uri'" + more, error);
    }
    int status = response.statusCode();
    String failed = method + " " + uri + path + " got status " + status + ". ";
    if (status == 401 || status == 403)
      throw new IOException(failed + "Check 'rest-username' and 'rest-password', or 'rest-token'");
    JsonNode json = parse(response.body());
    if (status == 200 && json.isObject()) return json;
    // A proxy's page can quote the request's headers, so only Flink's own errors are shown, without their stack trace.
    JsonNode reason = json.path("errors").path(0);
    if (reason.isTextual()) throw new IOException(failed + advice + ". " + reason.asText().split("\n", 2)[0]);
    throw new IOException(failed + "The response is not from Flink's API. Check 'rest-uri', its scheme and the login");
  }

  private static JsonNode parse(String body) {
    try {
      return JSON.readTree(body);
    } catch (IOException notJson) {
      return JSON.missingNode();
    }
  }

  /** Null without a login. The token's file is read each time, because such tokens are rotated. */
  private String authorization() throws IOException {
    if (has("rest-username")) {
      String login = get("rest-username") + ":" + get("rest-password");
      return "Basic " + Base64.getEncoder().encodeToString(login.getBytes(UTF_8));
    }
    String token = get("rest-token");
    try {
      if (has("rest-token-file")) token = Files.readString(Path.of(get("rest-token-file")));
    } catch (IOException | InvalidPathException error) {
      // The error quotes the value, which may be the token itself.
      String kind = error.getClass().getSimpleName();
      throw new IOException("Cannot read the 'rest-token-file' (" + kind + "). Set it to a readable path");
    }
    if (token == null) return null;
    // The HTTP client would quote an invalid header in its exception.
    if (token.strip().matches("\\p{Graph}+")) return "Bearer " + token.strip();
    throw new IOException("The token must be one word of ASCII characters. Check 'rest-token' or 'rest-token-file'");
  }

  private SSLContext tls() {
    String store = "rest-truststore";
    try {
      TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
      trust.init(has(store) ? trustStore() : null);
      store = "rest-keystore";
      KeyManagerFactory keys = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
      String keyPassword = has("rest-key-password") ? "rest-key-password" : "rest-keystore-password";
      keys.init(has(store) ? load(store) : null, password(keyPassword));
      SSLContext context = SSLContext.getInstance("TLS");
      context.init(keys.getKeyManagers(), trust.getTrustManagers(), null);
      return context;
    } catch (IOException | GeneralSecurityException | IllegalArgumentException error) {
      // The value may be a key itself, and the error quotes it.
      if (has(store) && !new File(get(store)).isFile())
        throw new IllegalArgumentException("Cannot open the '" + store + "' (no such file). Set it to a path");
      throw new IllegalArgumentException("Cannot open the '" + store + "' " + get(store) + " (" + error
          + "). Check the file and '" + store + "-password'", error);
    }
  }

  private KeyStore trustStore() throws IOException, GeneralSecurityException {
    byte[] bytes = Files.readAllBytes(Path.of(get("rest-truststore")));
    if (!new String(bytes, UTF_8).contains("-----BEGIN")) return load("rest-truststore");
    KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
    store.load(null, null);
    var certificates = CertificateFactory.getInstance("X.509").generateCertificates(new ByteArrayInputStream(bytes));
    for (Certificate certificate : certificates) store.setCertificateEntry("ca-" + store.size(), certificate);
    return store;
  }

  private KeyStore load(String key) throws IOException, GeneralSecurityException {
    KeyStore store = KeyStore.getInstance(new File(get(key)), password(key + "-password"));
    // Without its password, a PKCS #12 file opens but hides its certificates.
    if (store.size() == 0) throw new KeyStoreException("no entries are readable");
    return store;
  }

  private char[] password(String key) {
    return options.get(key).map(String::toCharArray).orElse(null);
  }

  private String get(String key) {
    return options.get(key).orElse(null);
  }

  private boolean has(String key) {
    return get(key) != null;
  }

  private static void require(boolean condition, String advice) {
    if (!condition) throw new IllegalArgumentException(advice);
  }
}
