package io.kvonce;

import java.util.List;
import javax.sql.DataSource;

/** Deletes the expired rows of one of the inbox's tables. */
record SqlCleanup(DataSource source, Statements sql, String table, boolean citus, List<RetentionRaise> raises) {
    private static final int BATCH = 500; // the limit in the statements "find_expired" and "cleanup"

    private record Batch(long found, long first, long last) { }

    /** Returns the number of deleted rows. The pauses keep a backlog from starving the handlers. */
    long run() {
        int pauseFactor = sql.dialect == Dialect.SQLITE ? 5 : 1; // There, a batch blocks all writers.
        long deleted = 0;
        long first = Long.MIN_VALUE;
        while (true) {
            long start = Durations.now();
            Batch batch = find(first);
            int rows = batch.found > 0 ? delete(batch) : 0;
            deleted += rows;
            if (batch.found < BATCH || !Durations.sleep(pauseFactor * (Durations.now() - start))) {
                return deleted;
            }
            first = rows > 0 ? batch.last : batch.last + 1; // Pass the rows that were extended, or are locked.
        }
    }

    /** Has its own transaction, because SQLite does not wait for the write lock after a read. */
    private Batch find(long first) {
        return Jdbc.transact(source, sql.dialect, jdbc ->
                jdbc.row(statement("find_expired"), row -> new Batch(row.getLong(1), first, row.getLong(2)), first));
    }

    private int delete(Batch batch) {
        return Jdbc.transact(source, sql.dialect, jdbc -> {
            if (citus) {
                jdbc.execute(sql.get("limit_lock_waits"));
            }
            for (RetentionRaise raise : raises) {
                raise.extendExpired(jdbc, statement("extend_expired"), table, batch.first, batch.last);
            }
            return jdbc.update(statement(citus ? "cleanup_citus" : "cleanup"), batch.first, batch.last);
        });
    }

    private String statement(String name) {
        return sql.forTable(name, table).replace("{keep}", table.equals("messages") ? "AND state <> 'pending'" : "");
    }
}
