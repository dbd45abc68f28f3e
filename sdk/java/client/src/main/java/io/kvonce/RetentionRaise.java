package io.kvonce;

import static java.nio.charset.StandardCharsets.US_ASCII;

import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.List;
import java.util.Locale;

/** A consumer whose older rows were written with a shorter retention. See the statement "add_retention". */
record RetentionRaise(byte[] consumer, long retentionMillis, long raisedAt, long extensionMillis) {
    /** Records an inbox's retention, and returns the raises of all consumers. */
    static List<RetentionRaise> update(Jdbc jdbc, SqlInbox inbox) throws SQLException {
        if (inbox.knowsRetention) {
            recordRetention(jdbc, inbox);
        }
        return jdbc.rows(inbox.sql.get("find_raises"), RetentionRaise::read);
    }

    private static void recordRetention(Jdbc jdbc, SqlInbox inbox) throws SQLException {
        byte[] id = inbox.rowId(Bytes.EMPTY);
        String retention = Long.toString(inbox.retentionMillis);
        jdbc.update(inbox.sql.get("add_retention").replace("{retention}", retention), id, inbox.consumer);
        jdbc.update(inbox.sql.get("set_retention").replace("{retention}", retention), id);
    }

    private static RetentionRaise read(ResultSet row) throws SQLException {
        return new RetentionRaise(Jdbc.bytes(row, 1), row.getLong(2), row.getLong(3), row.getLong(4));
    }

    /** Gives a table's rows that expire between two times the time that they lack. */
    void extendExpired(Jdbc jdbc, String statement, String table, long first, long last) throws SQLException {
        if (table.equals("failures")) {
            return; // Failure counts prevent no duplicate.
        }
        int retentions = table.equals("entities") ? 2 : 1;
        byte[] token = String.format(Locale.ROOT, "%016d", retentionMillis).getBytes(US_ASCII);
        long lastExtended = Math.min(last, raisedAt + retentions * retentionMillis - 1);
        jdbc.update(statement, retentions * extensionMillis, token, first, lastExtended, consumer, token);
    }
}
