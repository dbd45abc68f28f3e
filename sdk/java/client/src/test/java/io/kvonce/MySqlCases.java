package io.kvonce;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.sql.SQLException;
import java.util.List;
import org.junit.jupiter.api.Test;

/** Only the conformance suite runs these tests, because they need MariaDB. */
class MySqlCases extends ServerCases {
    @Test
    void handlersSwitchOfTheDatabaseIsUndone() throws SQLException {
        SqlInbox inbox = SqlInbox.of(dialect, "debits").withTablePrefix(prefix);
        inbox.createSchema(source);
        String original = tx.getCatalog();
        List<SqlInbox.Handler<SQLException>> handlers = List.of(c -> execute(c, "USE mysql"), c -> {
            c.setCatalog("mysql");
            throw new SQLException("failed");
        });
        for (SqlInbox.Handler<SQLException> handler : handlers) {
            assertThrows(Exception.class, () -> inbox.once(tx, Message.of("a"), handler));
            assertEquals(original, new Jdbc(tx, 0).row("SELECT DATABASE()", row -> row.getString(1)));
            assertEquals(original, tx.getCatalog());
        }
    }
}
