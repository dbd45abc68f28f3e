package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.http.HttpHeaders;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.OptionalLong;
import org.jspecify.annotations.Nullable;

/**
 * A key with its value and metadata.
 *
 * @param version the number of writes since the key was created, starting at 1
 * @param ttl the time until the key expires, or null if it has no TTL
 */
public record Entry(
        byte[] key, byte[] value, long version, long createRevision, long modRevision, @Nullable Duration ttl) {
    /** A raw value with its metadata in headers. */
    static final String VALUE_TYPE = "application/vnd.kvonce.value";

    /** Reads the response to a get. */
    static Entry read(byte[] key, HttpResponse<byte[]> response) {
        HttpHeaders headers = response.headers();
        OptionalLong ttl = headers.firstValueAsLong("Kvonce-Ttl-Ms");
        return new Entry(key, response.body(), number(headers, "Kvonce-Version"),
                number(headers, "Kvonce-Create-Revision"), number(headers, "Kvonce-Mod-Revision"),
                ttl.isPresent() ? Duration.ofMillis(ttl.getAsLong()) : null);
    }

    static Entry read(Json json) {
        return new Entry(json.bytes("key"), json.bytes("value"), json.number("version"), json.number("create_revision"),
                json.number("mod_revision"), json.has("ttl_ms") ? Duration.ofMillis(json.number("ttl_ms")) : null);
    }

    private static long number(HttpHeaders headers, String name) {
        return headers.firstValueAsLong(name).orElseThrow(() -> new IllegalArgumentException(name + " is missing"));
    }

    /** Returns the key as UTF-8 text. */
    public String keyText() {
        return new String(key, UTF_8);
    }

    /** Returns the value as UTF-8 text. */
    public String text() {
        return new String(value, UTF_8);
    }
}
