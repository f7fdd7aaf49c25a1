package cairn.hadoop;

import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.Properties;

/** Loads the Rust library from the jar, once per class loader. */
final class NativeLibrary {
  private static final String FILE_NAME = "libcairn_hadoop.so";

  private static boolean isLoaded;

  private NativeLibrary() {}

  static synchronized void load(String directory) throws IOException {
    if (isLoaded) {
      return;
    }
    String platform = System.getProperty("os.name") + "-" + System.getProperty("os.arch");
    try (InputStream library = NativeLibrary.class.getResourceAsStream("native/" + platform + "/" + FILE_NAME)) {
      if (library == null) {
        throw new IOException(
            "the Cairn jar has no native library for " + platform + "; build it on such a Linux machine");
      }
      extractAndLoad(library, Paths.get(directory).toAbsolutePath());
    }
    try {
      checkVersion();
      Native.preventUnloading();
    } catch (Failure failure) {
      throw new IOException(failure.getMessage(), failure);
    }
    isLoaded = true;
  }

  private static void extractAndLoad(InputStream library, Path parent) throws IOException {
    try {
      // Only this user can enter the directory. Its unique name lets several class loaders load the library.
      Path directory = Files.createTempDirectory(parent, "cairn-hadoop-");
      Path file = directory.resolve(FILE_NAME);
      try {
        Files.copy(library, file);
        System.load(file.toString());
      } finally {
        Files.deleteIfExists(file);
        Files.delete(directory);
      }
    } catch (IOException | UnsatisfiedLinkError error) {
      throw new IOException(
          "cannot load Cairn's native library from " + parent + ": " + error + ". Set " + Settings.NATIVE_DIRECTORY
              + " to a writable directory that is not mounted noexec. The C library must be at least as new as on"
              + " the machine that built the jar",
          error);
    }
  }

  private static void checkVersion() throws IOException, Failure {
    Properties build = new Properties();
    try (InputStream file = NativeLibrary.class.getResourceAsStream("build.properties")) {
      if (file != null) {
        build.load(file);
      }
    }
    String expected = build.getProperty("version");
    String actual = Names.decode(Native.version());
    if (!actual.equals(expected)) {
      throw new IOException(
          "Cairn's native library has version " + actual + ", but its classes have version " + expected
              + "; keep only one Cairn jar on the class path");
    }
  }
}
