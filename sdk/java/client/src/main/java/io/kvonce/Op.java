package io.kvonce;

import java.time.Duration;
import org.jspecify.annotations.Nullable;

/** An operation of a transaction. The forms that take bytes have all the options. */
public final class Op {
    final Json json;

    /**
     * The result of an operation. The fields that it does not set are null or 0.
     *
     * @param entry the key that {@code get} found
     * @param number the sum of {@code increment}, or 1 if {@code refresh} found its key
     * @param deleted the number of keys that {@code delete} or {@code deleteRange} removed
     * @param length the size of the value after {@code append}
     * @param key the key that {@code putNext} created
     */
    public record Result(@Nullable Entry entry, long number, long deleted, long length, byte @Nullable [] key) {
        static Result read(Json json) {
            return new Result(json.has("previous") ? Entry.read(json.object("previous")) : null,
                    json.number("number"), json.number("deleted"), json.number("length"), json.optionalBytes("key"));
        }

        /** Throws the error of a single refresh whose key is missing. */
        void checkRefreshed() {
            if (number == 0) {
                throw KvonceException.notApplied("NOT_FOUND", "the key does not exist or has expired", null);
            }
        }
    }

    private Op(String name, Json operands) {
        json = Json.of(name, operands);
    }

    /** Reads a key. */
    public static Op get(String key) {
        return get(Bytes.utf8("key", key));
    }

    /** Reads a binary key. */
    public static Op get(byte[] key) {
        return new Op("get", keyed(key));
    }

    /** Sets a key that never expires. */
    public static Op put(String key, String value) {
        return put(Bytes.utf8("key", key), Bytes.utf8("value", value), null);
    }

    /** Sets a key, which expires if it has a TTL. */
    public static Op put(byte[] key, byte[] value, @Nullable Duration ttl) {
        Json operands = keyed(key).putBytes("value", value);
        return new Op("put", ttl == null ? operands : operands.put("ttl_ms", Durations.millis("ttl", ttl)));
    }

    /** Sets a key that the cluster deletes when the {@link Session} that runs the transaction ends. */
    public static Op putEphemeral(String key, String value) {
        return putEphemeral(Bytes.utf8("key", key), Bytes.utf8("value", value));
    }

    /** Like {@link #putEphemeral(String, String)}, for a binary key. */
    public static Op putEphemeral(byte[] key, byte[] value) {
        return new Op("put", keyed(key).putBytes("value", value).put("ephemeral", true));
    }

    /**
     * Sets a key, and leaves its expiry and owner as they are. If the key is missing or has
     * expired, the whole transaction fails with {@code NOT_FOUND}.
     */
    public static Op putKeepTtl(String key, String value) {
        return putKeepTtl(Bytes.utf8("key", key), Bytes.utf8("value", value));
    }

    /** Like {@link #putKeepTtl(String, String)}, for a binary key. */
    public static Op putKeepTtl(byte[] key, byte[] value) {
        return new Op("put", keyed(key).putBytes("value", value).put("keep_ttl", true));
    }

    /**
     * Creates a key that sorts after the prefix's earlier ones, and returns it as the result's key.
     * The prefix must end in "/". If another of its keys sorts after the new one, the whole
     * transaction fails with {@code LATER_KEY_EXISTS}.
     */
    public static Op putNext(String prefix, String value) {
        return putNext(Bytes.utf8("prefix", prefix), Bytes.utf8("value", value), null);
    }

    /** Like {@link #putNext(String, String)}, with an optional TTL. */
    public static Op putNext(byte[] prefix, byte[] value, @Nullable Duration ttl) {
        if (prefix.length == 0 || prefix[prefix.length - 1] != '/') {
            throw KvonceException.invalid("the prefix of putNext must end in \"/\"");
        }
        Json operands = new Json().putBytes("prefix", prefix).putBytes("value", value);
        return new Op("put_next", ttl == null ? operands : operands.put("ttl_ms", Durations.millis("ttl", ttl)));
    }

    /** Like {@link Client#refresh}, but a missing key only makes the result's number 0. */
    public static Op refresh(String key, Duration ttl) {
        return refresh(Bytes.utf8("key", key), ttl);
    }

    /** Like {@link #refresh(String, Duration)}, for a binary key. */
    public static Op refresh(byte[] key, Duration ttl) {
        return new Op("refresh", keyed(key).put("ttl_ms", Durations.millis("ttl", ttl)));
    }

    /** Deletes a key if it exists. */
    public static Op delete(String key) {
        return delete(Bytes.utf8("key", key));
    }

    /** Deletes a binary key if it exists. */
    public static Op delete(byte[] key) {
        return new Op("delete", keyed(key));
    }

    /** Adds to a counter. */
    public static Op increment(String key, long by) {
        return increment(Bytes.utf8("key", key), by, null);
    }

    /** Adds to a counter. A sum below the minimum fails the transaction with {@code BELOW_MIN}. */
    public static Op increment(byte[] key, long by, @Nullable Long min) {
        Json operands = keyed(key).put("by", by);
        return new Op("increment", min == null ? operands : operands.put("min", min));
    }

    /** Appends to a value. */
    public static Op append(byte[] key, byte[] suffix) {
        return new Op("append", keyed(key).putBytes("suffix", suffix));
    }

    /** Deletes the keys from the start up to, but excluding, the end. An empty end is no limit. */
    public static Op deleteRange(byte[] start, byte[] end) {
        return new Op("delete_range", new Json().putBytes("start", start).putBytes("end", end));
    }

    private static Json keyed(byte[] key) {
        return new Json().putBytes("key", Bytes.key("key", key));
    }
}
