package io.kvonce;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** The tests for both PostgreSQL and MySQL, which can report an open transaction. */
abstract class ServerCases extends Database {
    @Test
    void changesOfAnOpenTransactionAreLeftToItsOwner() throws SQLException {
        SqlInbox inbox = SqlInbox.of(dialect, "debits").withTablePrefix(prefix + "_in");
        SqlOutbox outbox = SqlOutbox.of(dialect, "events").withTablePrefix(prefix);
        inbox.createSchema(source);
        outbox.createSchema(source);
        outbox.add(tx, Event.of("a", "orders", ""));
        DataSource shared = sharing(tx);
        Message message = Message.of("m");
        List<Executable> calls = List.of(
                () -> inbox.check(shared),
                () -> inbox.createSchema(shared),
                () -> inbox.cleanup(shared),
                () -> inbox.importKeys(shared, List.of("k")),
                () -> inbox.canReplay(shared, message, Duration.ofDays(1000)),
                () -> inbox.countFailure(shared, message, "failed"),
                () -> outbox.status(shared),
                () -> outbox.relay(shared, RelayOptions.defaults(), event -> { }));
        for (Executable call : calls) {
            String text = Checks.failsWith("INVALID_ARGUMENT", call).detail();
            assertTrue(text.contains("open transaction"), text);
        }
        assertEquals(0, count("$_events"));
        tx.commit();
        assertEquals(1, count("$_events"));
    }

    @Test
    void idleConnectionWithoutAutoCommitIsAccepted() {
        SqlOutbox outbox = SqlOutbox.of(dialect, "events").withTablePrefix(prefix);
        outbox.createSchema(sharing(tx));
        assertEquals(0, outbox.status(sharing(tx)).events());
        outbox.check(sharing(tx));
    }

    /** Returns a data source that always lends this connection, and keeps it open. */
    static DataSource sharing(Connection connection) {
        Connection lent = proxy(Connection.class, (proxy, method, arguments) -> {
            try {
                return method.getName().equals("close") ? null : method.invoke(connection, arguments);
            } catch (InvocationTargetException e) {
                throw e.getCause();
            }
        });
        return proxy(DataSource.class, (proxy, method, arguments) -> lent);
    }

    private static <T> T proxy(Class<T> type, InvocationHandler handler) {
        return type.cast(Proxy.newProxyInstance(ServerCases.class.getClassLoader(), new Class<?>[] {type}, handler));
    }
}
