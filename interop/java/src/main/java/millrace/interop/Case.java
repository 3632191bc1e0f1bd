package millrace.interop;

import java.time.Duration;

/** A test of a server with the Java client. */
final class Case {
    interface Body {
        void run(Fixture fixture) throws Exception;
    }

    private static final Duration LIMIT = Duration.ofSeconds(60);

    final String name;
    final Body body;
    final Duration limit;
    private final Server only;

    enum Server {
        MILLRACE, PRAVEGA
    }

    private Case(String name, Body body, Duration limit, Server only) {
        this.name = name;
        this.body = body;
        this.limit = limit;
        this.only = only;
    }

    static Case of(String name, Body body) {
        return new Case(name, body, LIMIT, null);
    }

    Case within(Duration other) {
        return new Case(name, body, other, only);
    }

    /** For cases that Pravega fails, by a bug or because it supports what Millrace refuses. */
    Case oursOnly() {
        return new Case(name, body, limit, Server.MILLRACE);
    }

    boolean isFor(Server server) {
        return only == null || only == server;
    }
}
