package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Base64;
import java.util.Collection;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * A JSON object of a request or response, and the JSON writer. Its output matches the other SDKs'
 * byte for byte, so that one can repeat another's write. Errors are IllegalArgumentExceptions.
 */
final class Json {
    static final int MAX_DEPTH = 500;
    static final String ESCAPED = "\"\\\b\f\n\r\t";
    static final String ESCAPES = "\"\\bfnrt";

    private final Map<Object, @Nullable Object> fields;

    Json() {
        this(new LinkedHashMap<>());
    }

    private Json(Map<Object, @Nullable Object> fields) {
        this.fields = fields;
    }

    static Json of(String name, @Nullable Object value) {
        return new Json().put(name, value);
    }

    static Json parse(byte[] data) {
        return from(JsonParser.parse(data));
    }

    @SuppressWarnings("unchecked") // The parser's maps accept any value.
    private static Json from(@Nullable Object value) {
        if (!(value instanceof Map<?, ?> map)) {
            throw new IllegalArgumentException("expected a JSON object");
        }
        return new Json((Map<Object, @Nullable Object>) map);
    }

    Json put(String name, @Nullable Object value) {
        fields.put(name, value);
        return this;
    }

    Json putAll(Json other) {
        fields.putAll(other.fields);
        return this;
    }

    /** Uses the shorter of text and base64: escaped text can be six times the size of the data. */
    Json putBytes(String name, byte[] data) {
        String text = Bytes.text(data);
        if (text != null && write(text).length <= (data.length + 2) / 3 * 4 + "_base64\"\"".length()) {
            return put(name, text);
        }
        return put(name + "_base64", Base64.getEncoder().encodeToString(data));
    }

    boolean has(String name) {
        return get(name) != null;
    }

    @Nullable Object get(String name) {
        return fields.get(name);
    }

    <T> T require(String name, Class<T> type) {
        if (!type.isInstance(get(name))) {
            throw new IllegalArgumentException("the field " + name + " is missing or invalid");
        }
        return type.cast(get(name));
    }

    String string(String name) {
        return require(name, String.class);
    }

    long number(String name) {
        return require(name, Long.class);
    }

    boolean flag(String name) {
        return Boolean.TRUE.equals(get(name));
    }

    /** Returns no bytes if both forms of the field are missing. */
    byte[] bytes(String name) {
        if (has(name + "_base64")) {
            return Base64.getDecoder().decode(string(name + "_base64"));
        }
        return has(name) ? string(name).getBytes(UTF_8) : Bytes.EMPTY;
    }

    byte @Nullable [] optionalBytes(String name) {
        return has(name) || has(name + "_base64") ? bytes(name) : null;
    }

    Map<String, String> strings() {
        return fields.keySet().stream().map(String::valueOf).collect(Collectors.toMap(name -> name, this::string));
    }

    Json object(String name) {
        return from(get(name));
    }

    Stream<Json> objects(String name) {
        List<?> items = require(name, List.class);
        return items.stream().map(Json::from);
    }

    static byte[] write(@Nullable Object value) {
        StringBuilder out = new StringBuilder();
        write(out, value, 0);
        return out.toString().getBytes(UTF_8);
    }

    private static void write(StringBuilder out, @Nullable Object value, int depth) {
        if (depth > MAX_DEPTH) {
            throw new IllegalArgumentException("the value is circular or nested too deeply");
        } else if (value instanceof String text) {
            quote(out, text);
        } else if (value instanceof Json json) {
            writeMap(out, json.fields, depth);
        } else if (value instanceof Map<?, ?> map) {
            writeMap(out, map, depth);
        } else if (value instanceof Collection<?> items) {
            String separator = "";
            out.append('[');
            for (Object item : items) {
                write(out.append(separator), item, depth + 1);
                separator = ",";
            }
            out.append(']');
        } else if (value == null || value instanceof Boolean
                || value instanceof Number && JsonParser.NUMBER.matcher(value.toString()).matches()) {
            out.append(value);
        } else {
            throw new IllegalArgumentException("JSON cannot represent this " + value.getClass().getName());
        }
    }

    private static void writeMap(StringBuilder out, Map<?, ?> map, int depth) {
        String separator = "";
        out.append('{');
        for (Map.Entry<?, ?> field : map.entrySet()) {
            if (!(field.getKey() instanceof String name)) {
                throw new IllegalArgumentException("the keys of a JSON object must be strings");
            }
            quote(out.append(separator), name);
            write(out.append(':'), field.getValue(), depth + 1);
            separator = ",";
        }
        out.append('}');
    }

    private static void quote(StringBuilder out, String text) {
        out.append('"');
        text.codePoints().forEach(c -> {
            int escape = ESCAPED.indexOf(c);
            if (escape >= 0) {
                out.append('\\').append(ESCAPES.charAt(escape));
            } else if (c < ' ' || Bytes.isSurrogate(c)) {
                out.append("\\u").append(HexFormat.of().toHexDigits((char) c));
            } else {
                out.appendCodePoint(c);
            }
        });
        out.append('"');
    }
}
