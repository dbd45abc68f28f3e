package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.security.SecureRandom;
import java.util.HexFormat;
import org.jspecify.annotations.Nullable;

/** Conversions of text and bytes that lose nothing. */
final class Bytes {
    static final byte[] EMPTY = {};
    private static final SecureRandom RANDOM = new SecureRandom();

    private Bytes() {}

    /** Rejects unpaired surrogates, which getBytes would turn into "?", merging different keys. */
    static byte[] utf8(String name, String text) {
        if (text.codePoints().anyMatch(Bytes::isSurrogate)) {
            throw KvonceException.invalid(name + " has an unpaired surrogate; pass valid text or bytes");
        }
        return text.getBytes(UTF_8);
    }

    static boolean isSurrogate(int codePoint) {
        return codePoint >= Character.MIN_SURROGATE && codePoint <= Character.MAX_SURROGATE;
    }

    /** Returns null unless the data is valid UTF-8. */
    static @Nullable String text(byte[] data) {
        try {
            return UTF_8.newDecoder().decode(ByteBuffer.wrap(data)).toString();
        } catch (CharacterCodingException e) {
            return null;
        }
    }

    static byte[] sized(String name, byte[] data, int limit) {
        if (data.length == 0 || data.length > limit) {
            throw KvonceException.invalid(name + " has " + data.length + " bytes; it must have 1 to " + limit);
        }
        return data;
    }

    static byte[] key(String name, byte[] key) {
        if (key.length <= 2 && new String(key, UTF_8).matches("\\.\\.?")) {
            throw KvonceException.invalid(name + " must not be . or .., which proxies remove from a URL");
        }
        return sized(name, key, 64 << 10); // the highest possible max_key_bytes setting
    }

    /** Escapes slashes too, so that nothing on the way can normalize a key such as a/../b. */
    static String escape(byte[] data) {
        StringBuilder text = new StringBuilder();
        for (byte b : data) {
            if (b > 0 && (Character.isLetterOrDigit(b) || "-._~".indexOf(b) >= 0)) {
                text.append((char) b);
            } else {
                text.append('%').append(HexFormat.of().withUpperCase().toHexDigits(b));
            }
        }
        return text.toString();
    }

    /** Returns at most 1024 bytes of a text, without splitting a character. */
    static String label(String text) {
        byte[] data = text.getBytes(UTF_8);
        int end = Math.min(data.length, 1024);
        while (end < data.length && (data[end] & 0xC0) == 0x80) {
            end--;
        }
        return new String(data, 0, end, UTF_8);
    }

    static byte[] sha256(byte[] data) {
        try {
            return MessageDigest.getInstance("SHA-256").digest(data);
        } catch (NoSuchAlgorithmException e) {
            throw new IllegalStateException("every Java platform must have SHA-256", e);
        }
    }

    static byte[] token() {
        byte[] token = new byte[16];
        RANDOM.nextBytes(token);
        return token;
    }

    /** Returns 32 random hexadecimal digits. */
    static String hexToken() {
        return HexFormat.of().formatHex(token());
    }
}
