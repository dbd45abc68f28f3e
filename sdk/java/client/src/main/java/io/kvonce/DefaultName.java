package io.kvonce;

import java.io.File;
import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.util.function.Supplier;

/** The name of a session that was given none. */
final class DefaultName {
    private static final int MAX_PART = 100; // so that the rest of the name always fits

    private DefaultName() {}

    /** Returns program@host:pid. */
    static String get() {
        String program = part(
                () -> program(System.getProperty("sun.java.command", ""), System.getProperty("java.class.path", "")));
        return program + "@" + part(DefaultName::host) + ":" + part(() -> Long.toString(ProcessHandle.current().pid()));
    }

    /** Returns the name of the jar or main class. The command's arguments may be secrets. */
    static String program(String command, String classPath) {
        // With -jar, the class path is the jar, which shows where a path with spaces ends.
        if (!classPath.isEmpty() && (command + " ").startsWith(classPath + " ")) {
            return new File(classPath).getName();
        }
        String main = command.split(" ", 2)[0];
        return main.isEmpty() ? "java" : main.substring(main.lastIndexOf('.') + 1);
    }

    /** Avoids InetAddress.getLocalHost, which can block on DNS. */
    private static String host() {
        try (InputStream file = new FileInputStream("/proc/sys/kernel/hostname")) {
            return new String(file.readNBytes(MAX_PART), StandardCharsets.UTF_8).strip();
        } catch (IOException notLinux) {
            return System.getenv().getOrDefault("COMPUTERNAME", System.getenv().getOrDefault("HOSTNAME", ""));
        }
    }

    static String part(Supplier<String> source) {
        try {
            String text = source.get().replaceAll("[^A-Za-z0-9._-]+", "_");
            return text.isEmpty() ? "unknown" : text.substring(0, Math.min(text.length(), MAX_PART));
        } catch (SecurityException | UnsupportedOperationException denied) {
            return "unknown";
        }
    }
}
