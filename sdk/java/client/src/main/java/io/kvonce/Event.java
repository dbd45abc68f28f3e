package io.kvonce;

import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/**
 * A message to publish, or a call to make, after a transaction has committed. Its strings must have
 * no control characters and no spaces at either end, because some protocols would change them. The
 * key, topic and order key have at most 255 bytes.
 *
 * @param key lets the receiver recognize a duplicate. Derive it from the business operation, as in
 *     "order-9527/paid": a random key would change if the handler ran again after a restore.
 * @param topic tells the publisher where the event goes
 * @param orderKey if not null, events that share it are published one at a time, in order. Lock the
 *     row that it stands for before you add the event.
 * @param headers at most 8 KiB, with names of letters, digits and "_.-", and no empty values. A baggage
 *     or tracestate header that breaks a rule is dropped when the event is added.
 */
public record Event(String key, String topic, @Nullable String orderKey, Map<String, String> headers, byte[] body) {
    static final int MAX_NAME_BYTES = 255;
    private static final int MAX_HEADERS_BYTES = 8 << 10;
    private static final Pattern VALID_HEADER = Pattern.compile("[A-Za-z0-9_.-]{1,128}");
    private static final Pattern RESERVED_HEADER = Pattern.compile("(?i)Idempotency-Key|Order-Key|kvonce-.*");

    /** Treats an empty order key as none, as the other clients do. */
    public Event {
        orderKey = "".equals(orderKey) ? null : orderKey;
        headers = Map.copyOf(headers);
    }

    /** Returns an unordered event without headers. */
    public static Event of(String key, String topic, byte[] body) {
        return new Event(key, topic, null, Map.of(), body);
    }

    /** Returns an unordered event whose body is text in UTF-8. */
    public static Event of(String key, String topic, String body) {
        return of(key, topic, Bytes.utf8("the body", body));
    }

    /** Returns a copy with an order key. */
    public Event withOrderKey(String value) {
        return new Event(key, topic, value, headers, body);
    }

    /** Returns a copy with these headers. */
    public Event withHeaders(Map<String, String> values) {
        return new Event(key, topic, orderKey, values, body);
    }

    /** Returns the headers to publish: the event's own, Idempotency-Key, and any Order-Key. */
    public Map<String, String> allHeaders() {
        Map<String, String> all = new HashMap<>(headers);
        all.put("Idempotency-Key", key);
        if (orderKey != null) {
            all.put("Order-Key", orderKey);
        }
        return all;
    }

    /** Drops the optional trace headers that would fail the transaction. Their values come from callers. */
    Event withoutInvalidTraceHeaders() {
        Map<String, String> kept = new HashMap<>(headers);
        for (String optional : List.of("baggage", "tracestate")) {
            long size = kept.entrySet().stream()
                    .mapToLong(h -> (h.getKey() + h.getValue()).getBytes(StandardCharsets.UTF_8).length).sum();
            kept.entrySet().removeIf(h -> optional.equalsIgnoreCase(h.getKey())
                    && (size > MAX_HEADERS_BYTES || !isValidHeader(h.getKey(), h.getValue())));
        }
        return withHeaders(kept);
    }

    private static boolean isValidHeader(String name, String value) {
        try {
            checkHeader(name, value);
            return true;
        } catch (KvonceException e) {
            return false;
        }
    }

    void validate(int limit) {
        long size = checkText("the key", key, MAX_NAME_BYTES) + checkText("the topic", topic, MAX_NAME_BYTES)
                + (orderKey == null ? 0 : checkText("the order key", orderKey, MAX_NAME_BYTES));
        long header = headers.entrySet().stream().mapToLong(h -> checkHeader(h.getKey(), h.getValue())).sum();
        size += header + body.length;
        if (header > MAX_HEADERS_BYTES) {
            throw KvonceException.invalid("the headers have " + header + " bytes; the limit is " + MAX_HEADERS_BYTES);
        } else if (size > limit) {
            throw KvonceException.invalid(
                    "the event has " + size + " bytes, but the limit is " + limit + "; see withMaxEventBytes");
        }
    }

    private static int checkHeader(String name, String value) {
        if (!VALID_HEADER.matcher(name).matches()) {
            throw KvonceException.invalid("a header name must have 1 to 128 letters, digits or \"_.-\"");
        } else if (RESERVED_HEADER.matcher(name).matches()) {
            throw KvonceException.invalid("the header name " + name + " is reserved");
        }
        return name.length() + checkText("the header " + name, value, MAX_HEADERS_BYTES);
    }

    /** Returns the text's size in bytes. */
    static int checkText(String field, String text, int limit) {
        if (text.chars().anyMatch(Character::isISOControl)) {
            throw KvonceException.invalid(field + " contains a control character, such as a line break");
        } else if (text.startsWith(" ") || text.endsWith(" ")) {
            throw KvonceException.invalid(field + " starts or ends with a space");
        }
        return Bytes.sized(field, Bytes.utf8(field, text), limit).length;
    }
}
