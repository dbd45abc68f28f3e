package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.kvonce.KvonceException;
import io.kvonce.Message;
import io.kvonce.Serializer;
import io.kvonce.SqlInbox;
import java.io.IOException;
import java.sql.Connection;
import java.util.Map;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The result of a key whose follow-ups may not have finished. It commits with the key, so that the
 * redelivery after a crash can report them. docs/reference/stored-formats.md describes its bytes.
 * A duplicate that finds the mark becomes a FOLLOW_UP_FAILED dead letter if it has the same
 * position. On RabbitMQ, so does a duplicate that is redelivered or replayed.
 *
 * @param position the text of the {@link Position} that applied the message
 */
record FollowUpMark(SqlInbox inbox, DataSource source, Message message, String position) {
    /** Converts between a position and a key's result. Any result other than a mark is read as null. */
    static final Serializer<String> FORMAT = new Format();
    private static final Logger LOG = LoggerFactory.getLogger(FollowUpMark.class);

    /** Adds the mark to the transaction that has recorded the key. */
    void store(Connection connection) {
        try {
            inbox.replaceResult(connection, message, FORMAT, null, position);
        } catch (KvonceException e) {
            throw Failure.ofStore(e);
        }
    }

    /** Call it while the tenant is selected. A mark that remains can only cause a needless dead letter. */
    void erase(OnceListener listener) {
        try {
            inbox.replaceResult(source, message, FORMAT, position, null);
        } catch (RuntimeException e) {
            warnThatItRemains(listener.describe(message.key()), String.valueOf(e.getMessage()));
        }
    }

    static void warnThatItRemains(String description, String reason) {
        LOG.warn("Cannot erase the follow-up mark of {}, so a redelivery would write a dead letter: {}",
                description, reason);
    }

    private static final class Format implements Serializer<String> {
        private static final String FIELD = "kvonce_follow_up";
        private static final String PREFIX = "{\"" + FIELD + "\":\"";
        private static final Serializer<Object> JSON = Serializer.json();

        @Override
        public byte[] encode(@Nullable String position) throws IOException {
            return JSON.encode(position == null ? null : Map.of(FIELD, position));
        }

        @Override
        public @Nullable String decode(byte[] stored) throws IOException {
            // Another program's result need not be JSON.
            if (new String(stored, UTF_8).startsWith(PREFIX) && JSON.decode(stored) instanceof Map<?, ?> fields) {
                return (String) fields.get(FIELD);
            }
            return null;
        }
    }
}
