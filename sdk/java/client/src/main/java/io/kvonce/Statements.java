package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/** The named SQL statements that all SDKs share, for one dialect, table prefix and schema. */
final class Statements {
    private static final String HEADER = "-- name: ";
    private static final Pattern TABLE = Pattern.compile("(?<!= '|\\.)(\\bkvonce_(in|out)box_[a-z]+\\b|\\{table})");

    final Dialect dialect;
    final String prefix;
    /** The PostgreSQL schema or MySQL database, or null to let the connection choose. */
    final @Nullable String schemaName;
    final String schema;
    private final String kind;
    private final Map<String, String> byName = new HashMap<>();

    /** Loads files of the kind "inbox" or "outbox". */
    Statements(String kind, Dialect dialect, String prefix, @Nullable String schemaName, String... files) {
        if (!prefix.matches("[a-z_][a-z0-9_]{0,39}")) {
            throw KvonceException.invalid("the table prefix must be a lowercase SQL identifier of 1 to 40 characters");
        }
        if (schemaName != null && dialect == Dialect.SQLITE) {
            throw KvonceException.invalid("withSchema needs PostgreSQL or MySQL; SQLite has no schemas");
        }
        if (schemaName != null && !schemaName.matches("[A-Za-z0-9_-]{1,63}")) {
            throw KvonceException.invalid("the schema must have 1 to 63 letters, digits, underscores or hyphens");
        }
        this.kind = kind;
        this.dialect = dialect;
        this.prefix = prefix;
        this.schemaName = schemaName;
        String dialectName = dialect.name().toLowerCase(Locale.ROOT);
        schema = read(dialectName);
        for (String file : files) {
            parse(read(file), dialectName);
        }
        String now = get("now").strip();
        byName.replaceAll((name, text) -> text.strip().replace("{now}", now));
    }

    boolean has(String name) {
        return byName.containsKey(name);
    }

    String get(String name) {
        return Objects.requireNonNull(byName.get(name), name);
    }

    String forTable(String name, String table) {
        return get(name).replace("{table}", prefix + "_" + table);
    }

    /** Returns a table's name for an error. */
    String tableName(String table) {
        return (schemaName == null ? "" : quotedSchema() + ".") + prefix + "_" + table;
    }

    String quotedSchema() {
        String quote = dialect == Dialect.MYSQL ? "`" : "\"";
        return quote + schemaName + quote;
    }

    /** Completes a statement that looks for a consumer's or an outbox's rows. */
    String inSchema(String name, String quotedSchema, byte[] owner) {
        return get(name).replace("{hex_name}", HexFormat.of().formatHex(owner)).replace("{schema}", quotedSchema);
    }

    /** Returns the quoted names of the other schemas that have the tables. */
    List<String> otherSchemas(Jdbc jdbc) throws SQLException {
        return jdbc.rows(get("other_schemas"), row -> row.getString(1));
    }

    /** The schema's name comes last, because it can contain the default prefix. */
    private String applyNames(String text) {
        if (schemaName == null) {
            return text.replace("kvonce_" + kind, prefix);
        }
        return TABLE.matcher(text).replaceAll("{own}.$1").replace("kvonce_" + kind, prefix)
                .replace("{own}", quotedSchema()).replace("current_schema()", "'" + schemaName + "'")
                .replace("= DATABASE()", "= '" + schemaName + "'");
    }

    private void parse(String text, String dialectName) {
        String name = null;
        for (String line : text.split("\n")) {
            if (line.startsWith(HEADER)) {
                List<String> words = List.of(line.substring(HEADER.length()).split(" "));
                name = words.size() == 1 || words.contains(dialectName) ? words.get(0) : null;
            } else if (name != null && !line.startsWith("--")) {
                byName.merge(name, line + "\n", String::concat);
            }
        }
    }

    private String read(String file) {
        String path = "sql/" + kind + "/" + file + ".sql";
        try (InputStream in = Objects.requireNonNull(Statements.class.getResourceAsStream(path), path)) {
            return applyNames(new String(in.readAllBytes(), UTF_8).replace("\r\n", "\n"));
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }
}
