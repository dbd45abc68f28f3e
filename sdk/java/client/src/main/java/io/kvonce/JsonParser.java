package io.kvonce;

import java.math.BigDecimal;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/** A strict JSON parser that loses no digits. Errors are IllegalArgumentExceptions. */
final class JsonParser {
    static final Pattern NUMBER = Pattern.compile("-?(?:0|[1-9][0-9]*)(?:\\.[0-9]+)?(?:[eE][+-]?[0-9]+)?");
    private static final int MAX_SMALL_DIGITS = 18;

    private final String text;
    private int at;

    private JsonParser(String text) {
        this.text = text;
    }

    static @Nullable Object parse(byte[] data) {
        String text = Bytes.text(data);
        if (text == null) {
            throw new IllegalArgumentException("invalid JSON: the data is not UTF-8");
        }
        JsonParser parser = new JsonParser(text);
        Object value = parser.value(0);
        parser.skipSpace();
        parser.check(parser.at == text.length());
        return value;
    }

    private @Nullable Object value(int depth) {
        check(depth <= Json.MAX_DEPTH);
        if (accept("\"")) {
            return string();
        } else if (accept("{")) {
            Map<String, @Nullable Object> fields = new LinkedHashMap<>();
            while (!accept("}")) {
                check((fields.isEmpty() || accept(",")) && accept("\""));
                String name = string();
                check(accept(":"));
                fields.put(name, value(depth + 1));
            }
            return fields;
        } else if (accept("[")) {
            List<@Nullable Object> items = new ArrayList<>();
            while (!accept("]")) {
                check(items.isEmpty() || accept(","));
                items.add(value(depth + 1));
            }
            return items;
        } else if (accept("true")) {
            return true;
        } else if (accept("false")) {
            return false;
        }
        return accept("null") ? null : number();
    }

    private Number number() {
        int end = endOfSmallInteger();
        if (end < 0) {
            return anyNumber();
        }
        long number = Long.parseLong(text, at, end, 10);
        at = end;
        return number;
    }

    /** Returns the end of a positive integer that fits a long, or -1. Those need no regular expression. */
    private int endOfSmallInteger() {
        int end = at;
        while (end < text.length() && text.charAt(end) >= '0' && text.charAt(end) <= '9') {
            end++;
        }
        if (end == at || end - at > MAX_SMALL_DIGITS || text.charAt(at) == '0') {
            return -1;
        }
        boolean continues = end < text.length() && ".eE".indexOf(text.charAt(end)) >= 0;
        return continues ? -1 : end;
    }

    private Number anyNumber() {
        Matcher matcher = NUMBER.matcher(text).region(at, text.length());
        check(matcher.lookingAt());
        at = matcher.end();
        try {
            return Long.valueOf(matcher.group());
        } catch (NumberFormatException e) {
            return new BigDecimal(matcher.group());
        }
    }

    private String string() {
        String start = plainText();
        if (next() == '"') {
            return start;
        }
        StringBuilder out = new StringBuilder(start);
        do {
            out.append(unescape(next()));
            out.append(plainText());
        } while (next() != '"');
        return out.toString();
    }

    /** Reads the characters before the next quotation mark or backslash. */
    private String plainText() {
        int end = at;
        while (end < text.length() && isPlain(text.charAt(end))) {
            end++;
        }
        String plain = text.substring(at, end);
        at = end;
        check(at < text.length() && text.charAt(at) >= ' ');
        return plain;
    }

    private static boolean isPlain(char c) {
        return c >= ' ' && c != '"' && c != '\\';
    }

    private char unescape(char c) {
        if (c == 'u') {
            at += 4;
            check(at <= text.length());
            return (char) HexFormat.fromHexDigits(text, at - 4, at);
        }
        int escape = Json.ESCAPES.indexOf(c);
        check(escape >= 0 || c == '/');
        return c == '/' ? c : Json.ESCAPED.charAt(escape);
    }

    private char next() {
        check(at < text.length());
        return text.charAt(at++);
    }

    private boolean accept(String token) {
        skipSpace();
        boolean found = text.startsWith(token, at);
        at += found ? token.length() : 0;
        return found;
    }

    private void skipSpace() {
        while (at < text.length() && isSpace(text.charAt(at))) {
            at++;
        }
    }

    private static boolean isSpace(char c) {
        return c == ' ' || c == '\t' || c == '\r' || c == '\n';
    }

    private void check(boolean valid) {
        if (!valid) {
            throw new IllegalArgumentException("invalid JSON at offset " + at);
        }
    }
}
