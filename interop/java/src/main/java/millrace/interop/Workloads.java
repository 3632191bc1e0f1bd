package millrace.interop;

import java.util.concurrent.locks.LockSupport;

/** Runs workloads, and reports their events as {@code soak/client.ts} describes. */
final class Workloads {
    interface Workload {
        /** The id differs for each start. */
        void run(String name, String id) throws Exception;
    }

    static void start(String name, Workload workload) {
        new Thread(() -> {
            while (true) {
                try {
                    workload.run(name, name + "-" + Long.toString(System.currentTimeMillis(), 36));
                } catch (Exception e) {
                    e.printStackTrace();
                    System.out.println("failed " + name + " " + e.toString().replaceAll("\\s", " "));
                }
                LockSupport.parkNanos(5_000_000_000L);
            }
        }).start();
    }

    static String event(String key, long number) {
        return "\"" + key + " " + number + " " + System.currentTimeMillis() + " " + "x".repeat(300) + "\"";
    }

    static void did(String name, String event) {
        System.out.println("did " + name + " " + System.currentTimeMillis() + " " + event.replace("\"", ""));
    }
}
