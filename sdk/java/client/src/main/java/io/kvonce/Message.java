package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

/** The identity and content of a message. It is immutable: each {@code with} method returns a copy. */
public final class Message {
    static final int MAX_KEY_BYTES = 4096;
    private static final int MAX_FINGERPRINT_BYTES = 64;

    final byte[] key;
    final byte[] body;
    final byte[] digest; // empty if the body is the fingerprint
    final byte[] entity; // empty if the message is unordered
    final long sequence;
    final String correlationId;

    private Message(byte[] key, byte[] body, byte[] digest, byte[] entity, long sequence, String correlationId) {
        this.key = key;
        this.body = body;
        this.digest = digest;
        this.entity = entity;
        this.sequence = sequence;
        this.correlationId = correlationId;
    }

    /**
     * Returns a message whose key is the same for every delivery, and has 1 to 4096 bytes. A placeholder
     * such as "null" is invalid, and so is a key that contains a rounded floating-point number.
     */
    public static Message of(String key) {
        return of(Bytes.utf8("key", key));
    }

    /** Returns a message with a binary key. */
    public static Message of(byte[] key) {
        Bytes.sized("key", key, MAX_KEY_BYTES);
        KeyCheck.requireIdentifying("key", key);
        return new Message(key.clone(), Bytes.EMPTY, Bytes.EMPTY, Bytes.EMPTY, 0, "");
    }

    /** Sets the content, as received. The same key with different content is a {@code CONFLICT}. */
    public Message withBody(byte[] content) {
        return new Message(key, content.clone(), digest, entity, sequence, correlationId);
    }

    /** Sets the content to text in UTF-8. */
    public Message withBody(String content) {
        return withBody(Bytes.utf8("body", content));
    }

    /** Sets data to compare instead of the body, unless it is empty. Its SHA-256 is stored. */
    public Message withFingerprint(byte[] data) {
        byte[] hashed = data.length == 0 ? Bytes.EMPTY : Bytes.sha256(data);
        return new Message(key, body, hashed, entity, sequence, correlationId);
    }

    /** Sets text to compare instead of the body. */
    public Message withFingerprint(String data) {
        return withFingerprint(Bytes.utf8("fingerprint", data));
    }

    /** Sets a fingerprint of 1 to 64 bytes that is not hashed, so it matches Go's {@code Message.Fingerprint}. */
    public Message withRawFingerprint(byte[] fingerprint) {
        Bytes.sized("a raw fingerprint", fingerprint, MAX_FINGERPRINT_BYTES);
        return new Message(key, body, fingerprint.clone(), entity, sequence, correlationId);
    }

    /** Makes the message stale unless its sequence exceeds the last one applied for the entity. */
    public Message withEntity(String name, long sequenceNumber) {
        if (sequenceNumber < 0) {
            throw KvonceException.invalid("sequence must not be negative");
        }
        byte[] bytes = Bytes.sized("entity", Bytes.utf8("entity", name), MAX_KEY_BYTES);
        KeyCheck.requireIdentifying("entity", bytes);
        return new Message(key, body, digest, bytes, sequenceNumber, correlationId);
    }

    /** Sets an ID for a cluster's logs and dead letters. Only its first 1024 bytes are kept. */
    public Message withCorrelationId(String id) {
        return new Message(key, body, digest, entity, sequence, Bytes.label(id));
    }

    /** Returns the key as text, with a replacement character for bytes that are not UTF-8. */
    public String key() {
        return new String(key, UTF_8);
    }

    byte[] fingerprint() {
        return digest.length == 0 ? Bytes.sha256(body) : digest;
    }
}
