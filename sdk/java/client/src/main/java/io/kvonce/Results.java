package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.Arrays;
import org.jspecify.annotations.Nullable;

/** The rules for stored results that the SQL inbox and the cluster client share. */
final class Results {
    /** The serializer for handlers without a result. It accepts whatever another SDK has stored. */
    static final Serializer<Void> NONE = new Serializer<>() {
        @Override
        public byte[] encode(@Nullable Void value) {
            return "null".getBytes(UTF_8);
        }

        @Override
        public @Nullable Void decode(byte[] stored) {
            return null;
        }
    };

    // The prefix of a stored result that holds a Declined. The prefix is not JSON, so no reader can
    // mistake it for a success.
    private static final byte[] DECLINED = "kvonce-declined:".getBytes(UTF_8);

    private Results() {}

    static <T> Serializer<T> json(Class<T> type) {
        return new JsonSerializer<>(type);
    }

    private record JsonSerializer<T>(Class<T> type) implements Serializer<T> {
        @Override
        public byte[] encode(@Nullable T value) {
            return Json.write(value);
        }

        @Override
        public @Nullable T decode(byte[] stored) {
            return type.cast(JsonParser.parse(stored));
        }
    }

    static <T> byte[] encode(Serializer<T> serializer, @Nullable T value) throws IOException {
        byte[] stored = serializer.encode(value);
        if (stored.length == 0 || isDeclined(stored)) {
            throw new IOException("the serializer's output must not be empty or start with kvonce-declined:");
        }
        return stored;
    }

    static byte[] encode(Declined declined) {
        byte[] json = Json.write(declined.result());
        return ByteBuffer.allocate(DECLINED.length + json.length).put(DECLINED).put(json).array();
    }

    private static boolean isDeclined(byte[] stored) {
        return Arrays.equals(Arrays.copyOf(stored, DECLINED.length), DECLINED);
    }

    /** Returns the result, or throws the stored rejection. */
    static <T> @Nullable T decode(Serializer<T> serializer, byte[] stored, boolean replayed) {
        Object rejection;
        try {
            if (!isDeclined(stored)) {
                return stored.length == 0 ? null : serializer.decode(stored);
            }
            rejection = JsonParser.parse(Arrays.copyOfRange(stored, DECLINED.length, stored.length));
        } catch (IOException | RuntimeException e) {
            if (replayed && Arrays.equals(stored, "null".getBytes(UTF_8))) {
                return null; // An import stores this without knowing the serializer's format.
            }
            throw unavailable("RESULT_NOT_JSON", "its stored result cannot be read: " + e.getMessage(), e);
        }
        Declined declined = new Declined(rejection, replayed);
        declined.markHandled();
        throw declined;
    }

    /** Like {@link #decode}, for an operator's result, which may be plain text. */
    static <T> @Nullable T decodeVerdict(Serializer<T> serializer, byte[] stored) {
        try {
            return decode(serializer, stored, true);
        } catch (KvonceException e) {
            if (serializer instanceof JsonSerializer<T> json && !isDeclined(stored)) {
                return json.type.cast(new String(stored, UTF_8));
            }
            throw e;
        }
    }

    static KvonceException unavailable(String code, String why, @Nullable Throwable cause) {
        return new KvonceException(code, Outcome.APPLIED, Action.ACK, "the message was processed, but " + why, cause);
    }
}
