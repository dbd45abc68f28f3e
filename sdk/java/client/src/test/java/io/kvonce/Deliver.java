package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.PrintStream;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Map;

/** Passes the messages in its argument to the SQL inbox, and prints each result or error code. */
final class Deliver {
    public static void main(String[] args) throws SQLException {
        PrintStream out = new PrintStream(System.out, true, UTF_8);
        try (Connection connection = DriverManager.getConnection(System.getenv("KVONCE_TEST_JDBC_URL"))) {
            SqlInbox inbox = SqlInbox.of(Dialect.of(connection), "payments").withTablePrefix("shared");
            connection.setAutoCommit(false);
            for (Json m : Json.of("all", JsonParser.parse(args[0].getBytes(UTF_8))).objects("all").toList()) {
                Message message = Message.of(m.string("key")).withBody(m.string("body"))
                        .withEntity(m.string("entity"), m.number("sequence"));
                if (m.has("raw")) {
                    message = message.withRawFingerprint(m.string("raw").getBytes(UTF_8));
                }
                try {
                    var receipt = inbox.once(connection, message, Serializer.json(), c -> Map.of("by", "java é"));
                    Object result = receipt.result();
                    out.println(result == null ? receipt.status() : new String(Json.write(result), UTF_8));
                } catch (KvonceException e) {
                    out.println(e.code());
                }
                connection.commit();
            }
        }
    }
}
