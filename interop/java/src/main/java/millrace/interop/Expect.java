package millrace.interop;

import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import java.time.Duration;
import java.util.Arrays;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;

/** Assertions. */
final class Expect {
    interface Action {
        void run() throws Exception;
    }

    private Expect() {
    }

    static void that(boolean holds, String claim) {
        if (!holds) {
            throw new AssertionError("does not hold: " + claim);
        }
    }

    static void equal(Object seen, Object expected, String what) {
        if (!Objects.equals(seen, expected)) {
            throw new AssertionError(what + " is " + seen + ", not " + expected);
        }
    }

    static void sameBytes(byte[] seen, byte[] expected, String what) {
        int at = Arrays.mismatch(seen, expected);
        if (at >= 0) {
            throw new AssertionError(what + " of " + seen.length + " bytes differs at " + at + " from the " + expected.length + " expected");
        }
    }

    /** The action must throw an exception of this class, which may be wrapped as futures do. */
    static <E extends Throwable> E fails(Class<E> type, String what, Action action) {
        try {
            action.run();
        } catch (Throwable thrown) {
            Throwable cause = unwrap(thrown);
            if (type.isInstance(cause)) {
                return type.cast(cause);
            }
            throw new AssertionError(what + " fails with " + cause + ", not " + type.getSimpleName(), thrown);
        }
        throw new AssertionError(what + " succeeds where " + type.getSimpleName() + " is due");
    }

    /** The controller must answer with this status, immediately: after other statuses the client retries for more than a minute. */
    static void refused(Status.Code code, String what, Action action) {
        long start = System.nanoTime();
        RuntimeException failure = fails(RuntimeException.class, what, action);
        Throwable cause = failure;
        while (cause != null && !(cause instanceof StatusRuntimeException)) {
            cause = cause.getCause();
        }
        that(cause != null, what + " ends with a status of the controller, not with " + failure);
        equal(((StatusRuntimeException) cause).getStatus().getCode(), code, "the status of " + what);
        that(System.nanoTime() - start < 5_000_000_000L, what + " is refused immediately");
    }

    static void eventually(Duration limit, String claim, Callable<Boolean> condition) throws Exception {
        long end = System.nanoTime() + limit.toNanos();
        while (!condition.call()) {
            if (System.nanoTime() > end) {
                throw new AssertionError("does not hold after " + limit.toSeconds() + " s: " + claim);
            }
            Thread.sleep(20);
        }
    }

    /** Removes the exceptions that futures, and some calls of the client, wrap around the actual one. */
    static Throwable unwrap(Throwable thrown) {
        Throwable cause = thrown;
        while (cause.getCause() != null && (cause instanceof CompletionException || cause instanceof ExecutionException
                || cause.getClass() == RuntimeException.class)) {
            cause = cause.getCause();
        }
        return cause;
    }
}
