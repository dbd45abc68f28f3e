package io.kvonce;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.util.regex.Pattern;

/** Recognizes message keys and entities that unrelated messages would share. */
final class KeyCheck {
    /** What programming languages print for a variable without a value, with only punctuation around it. */
    private static final Pattern ONLY_PLACEHOLDERS =
            Pattern.compile("[\\p{Punct} ]*+(?:(?:undefined|null|NaN|None|nil|object Object)[\\p{Punct} ]*+)++");
    /**
     * A floating-point number of 10^16 or more is too large to hold every integer. It has one digit
     * before its point, unlike the timestamp that starts a message ID of Postfix.
     */
    private static final Pattern ROUNDED_NUMBER =
            Pattern.compile("(?<!\\d)\\d\\.\\d{8,17}(e\\+|E)(1[6-9]|[2-9]\\d)\\b");

    private KeyCheck() { }

    /** Throws for a placeholder or a rounded number, as every other client does. */
    static void requireIdentifying(String kind, byte[] name) {
        String text = new String(name, ISO_8859_1);
        if (ONLY_PLACEHOLDERS.matcher(text).matches()) {
            throw KvonceException.invalid("the " + kind + " \"" + text + "\" looks like a missing field, which other "
                    + "messages would share; reject a message without that field, or escape the value if it is real");
        }
        if (text.contains(".") && ROUNDED_NUMBER.matcher(text).find()) {
            throw KvonceException.invalid("the " + kind + " contains a rounded number, which other messages would "
                    + "share; decode the ID as an integer or a string");
        }
    }
}
