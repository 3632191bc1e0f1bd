package io.millrace.flink.source;

import java.io.File;
import java.io.IOException;
import java.net.URISyntaxException;
import java.util.Collections;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;

/**
 * Flink closes a job's class loader without waiting for its enumerators to close. If the client then needs another
 * class to shut down, its threads stay, and each cancelled job leaks its classes until the JobManager fails.
 */
final class ClassPreloader {
  private static final String SUFFIX = ".class";
  private static boolean done;

  private ClassPreloader() {}

  /** Loads all classes of the connector's packages that are in use, if the connector is bundled with the job. */
  static synchronized void run() throws IOException, URISyntaxException {
    ClassLoader loader = ClassPreloader.class.getClassLoader();
    if (done || loader == ClassLoader.getSystemClassLoader()) return;
    done = true;
    File file = new File(ClassPreloader.class.getProtectionDomain().getCodeSource().getLocation().toURI());
    if (!file.isFile()) return;
    try (JarFile jar = new JarFile(file)) {
      for (JarEntry entry : Collections.list(jar.entries())) {
        String path = entry.getName();
        if (!path.startsWith("io/millrace/") || !path.endsWith(SUFFIX)) continue;
        String name = path.substring(0, path.length() - SUFFIX.length()).replace('/', '.');
        boolean isInUse = loader.getDefinedPackage(name.substring(0, name.lastIndexOf('.'))) != null;
        // The client first uses some packages of its utilities when it closes.
        if (!isInUse && !name.contains(".pravega.common.")) continue;
        try {
          Class.forName(name, false, loader);
        } catch (ClassNotFoundException | LinkageError absent) {
          // The class belongs to an optional dependency, so the client does not use it.
        }
      }
    }
  }
}
