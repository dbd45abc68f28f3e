package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.PrintStream;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;

/** Passes the messages in its argument to the SQL inbox, and prints each result or error code. */
final class Deliver {
    private static DataSource source() {
        return (DataSource) Proxy.newProxyInstance(Deliver.class.getClassLoader(), new Class<?>[] {DataSource.class},
                (proxy, method, args) -> DriverManager.getConnection(System.getenv("KVONCE_TEST_JDBC_URL")));
    }

    public static void main(String[] args) throws SQLException {
        PrintStream out = new PrintStream(System.out, true, UTF_8);
        try (Connection connection = source().getConnection()) {
            SqlInbox inbox = SqlInbox.of(Dialect.of(connection), "payments").withTablePrefix("shared");
            connection.setAutoCommit(false);
            for (Object item : (List<?>) JsonParser.parse(args[0].getBytes(UTF_8))) {
                Json m = Json.parse(Json.write(item));
                if (m.has("import")) {
                    List<?> keys = ((List<?>) ((Map<?, ?>) item).get("import")).stream().map(String.class::cast)
                            .map(key -> key.contains(" ") ? key.getBytes(UTF_8) : key).toList();
                    var report = inbox.importKeys(source(), keys,
                            Serializer.string(), m.has("result") ? m.string("result") : null);
                    out.println(report.imported() + " imported, " + report.found() + " found");
                    continue;
                }
                Message message = Message.of(m.string("key")).withBody(m.string("body"))
                        .withEntity(m.string("entity"), m.number("sequence"));
                if (m.has("raw")) {
                    message = message.withRawFingerprint(m.string("raw").getBytes(UTF_8));
                }
                try {
                    var receipt = inbox.once(connection, message, Serializer.json(), c -> Map.of("by", "java é"));
                    boolean stale = receipt.status() == Receipt.Status.STALE;
                    out.println(stale ? receipt.status() : new String(Json.write(receipt.result()), UTF_8));
                } catch (KvonceException e) {
                    out.println(e.code());
                }
                connection.commit();
            }
        }
    }
}
