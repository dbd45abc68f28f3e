package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/** A client's bearer token, which is either fixed or follows a file. Errors never quote it. */
final class Token {
    private static final Pattern VALID = Pattern.compile("[!-~&&[^\"']][!-~]*");
    private static final Pattern PRIVATE =
            Pattern.compile("https:.*|http://(localhost|127(\\.\\d+){3}|\\[::1])(:\\d+)?");

    private final @Nullable Path file;
    private final AtomicBoolean failing = new AtomicBoolean();
    private volatile String last;

    private Token(String value, @Nullable Path file) {
        this.last = value;
        this.file = file;
    }

    static Token of(String value) {
        return new Token(parse("token", value), null);
    }

    static Token inFile(Path file) {
        return new Token(read(file), Files.isRegularFile(file) ? file : null); // A pipe can be read only once.
    }

    /** Returns what stays the same when the token is rotated. */
    Object source() {
        return file == null ? last : file.toAbsolutePath();
    }

    String current() {
        if (file != null) {
            try {
                last = read(file);
                failing.set(false);
            } catch (KvonceException e) { // The file may be in the middle of being replaced.
                if (!failing.getAndSet(true)) {
                    Cluster.LOG.log(Level.WARNING, "still using the previous token: {0}", e.detail());
                }
            }
        }
        return last;
    }

    static void rejectIfExposed(List<String> urls) {
        List<String> exposed = urls.stream().filter(url -> !PRIVATE.matcher(url).matches()).toList();
        if (!exposed.isEmpty()) {
            throw KvonceException.invalid("cannot send a token to a remote host without TLS: "
                    + String.join(", ", exposed) + "; use https://");
        }
    }

    private static String read(Path file) {
        try {
            return parse("the token in tokenFile", new String(Files.readAllBytes(file), UTF_8));
        } catch (IOException e) { // Its message has the path, which may be a token passed by mistake.
            throw KvonceException.invalid("cannot read tokenFile: " + e.getClass().getSimpleName());
        }
    }

    private static String parse(String name, String text) {
        String token = text.replace("\ufeff", "").strip(); // Some editors start a file with a BOM.
        if (!VALID.matcher(token).matches()) {
            String rule = " must be printable ASCII, and not be empty, quoted or contain spaces";
            throw KvonceException.invalid(name + rule);
        }
        return token;
    }
}
