package io.kvonce.spring;

import io.kvonce.Dialect;
import java.sql.SQLException;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/** Recognizes the errors that the state of the database causes, for {@link Once} and {@link Inbox} alike. */
final class DatabaseOutage {
    private static final Pattern NODE_DOWN = Pattern.compile(
            "remote node \\S+:\\d+ failed(?!.*(not open|closed|terminating))"
            + "|establish any connections to the node|connection marked as essential");

    private DatabaseOutage() {
    }

    static boolean caused(@Nullable Throwable error, Dialect dialect) {
        return error != null && (dialect.isTransient(error) || isNodeDown(error)
                || Failure.causes(error).anyMatch(DatabaseOutage::isClosedConnection));
    }

    /** On Citus, the key can be on another node than the rows. These errors have no SQL state of their own. */
    static boolean isNodeDown(Throwable error) {
        return Failure.causes(error).anyMatch(cause -> cause instanceof SQLException e
                && String.valueOf(e.getSQLState()).matches("(08|XX)...") // Other errors can quote a message's data.
                && NODE_DOWN.matcher(String.valueOf(e.getMessage())).find());
    }

    /** After a lost connection, the pool's error in the rollback replaces the original, and has no SQL state. */
    private static boolean isClosedConnection(Throwable error) {
        return error instanceof SQLException && "Connection is closed".equals(error.getMessage());
    }
}
