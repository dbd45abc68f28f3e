package io.kvonce;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;

/** Creates and checks the tables of an inbox or an outbox. */
final class Schema {
    private static final int VERSION = 1;

    private final Statements sql;
    private final List<String> tables;
    private final byte @Nullable [] consumer; // null for an outbox
    private final AtomicBoolean warned = new AtomicBoolean();
    private volatile boolean checked;

    Schema(Statements sql, List<String> tables, byte @Nullable [] consumer) {
        this.sql = sql;
        this.tables = tables;
        this.consumer = consumer;
    }

    void create(DataSource source) {
        // Even CREATE INDEX IF NOT EXISTS waits for running handlers, and blocks new ones meanwhile.
        if (Jdbc.transact(source, sql.dialect, this::exists)) {
            return;
        }
        if (Jdbc.transact(source, sql.dialect, jdbc -> askCitus(jdbc, "local_to_worker"))) {
            throw KvonceException.misconfigured("cannot create the tables on a Citus worker node, because the other "
                    + "nodes would not share them; connect to the coordinator");
        }
        warnIfElsewhere(source);
        // Each has its own transaction, because SQLite does not wait for the write lock after a read.
        for (String statement : sql.schema.strip().split(";\n")) {
            Jdbc.transact(source, sql.dialect, jdbc -> {
                if (sql.dialect == Dialect.POSTGRES) { // Concurrent CREATE TABLE IF NOT EXISTS can fail.
                    jdbc.execute("SELECT pg_advisory_xact_lock(7742362191276172133)");
                }
                jdbc.execute(statement);
                return true;
            });
        }
    }

    /**
     * Warns if another schema already has the tables. That is not an error, because each tenant can
     * have its own tables.
     */
    private void warnIfElsewhere(DataSource source) {
        String schemas = sql.has("found_elsewhere") ? Jdbc.transact(source, sql.dialect, this::foundElsewhere) : "";
        if (!schemas.isEmpty()) {
            System.getLogger("io.kvonce").log(Level.WARNING, "creating empty " + sql.tableName("*")
                    + " tables, although they exist in schema " + schemas
                    + "; unless you need separate tables, as for a tenant, name that schema with the schema option");
        }
    }

    private String foundElsewhere(Jdbc jdbc) throws SQLException {
        return jdbc.row(sql.get("found_elsewhere"), row -> row.getString(1));
    }

    /** Returns the result of a statement that reads Citus's metadata, or false without Citus. */
    boolean askCitus(Jdbc jdbc, String name) throws SQLException {
        return sql.has("has_citus") && jdbc.number(sql.get("has_citus")) > 0 && jdbc.number(sql.get(name)) > 0;
    }

    private boolean exists(Jdbc jdbc) throws SQLException {
        try {
            for (String table : tables) {
                if (jdbc.number(sql.forTable("check_exists", table)) == 0) {
                    return false;
                }
            }
            return jdbc.number(sql.forTable("check_exists", "schema")) > 0 && jdbc.number(sql.get("check_version")) > 0;
        } catch (SQLException e) {
            if (sql.dialect != Dialect.POSTGRES && sql.dialect.translate(e).code().equals("INVALID_OPTION")) {
                return false;
            }
            throw e;
        }
    }

    void check(DataSource source) {
        checked = false;
        Jdbc.transact(source, sql.dialect, jdbc -> {
            checkOnce(jdbc);
            return true;
        });
    }

    /** Writes before it reads, so that SQLite waits for its write lock. */
    void checkOnce(Jdbc jdbc) throws SQLException {
        if (!checked) {
            sql.dialect.check(jdbc.connection());
            checkNotElsewhere(jdbc);
            for (String table : tables) {
                checkTable(jdbc, table);
            }
            checkVersion(jdbc);
            if (consumer != null && sql.schemaName != null) {
                checkKeysAreHere(jdbc, consumer);
            }
            warnIfLocal(jdbc);
            checkDurability(jdbc);
            checked = true;
        }
    }

    private void warnIfLocal(Jdbc jdbc) throws SQLException {
        if (askCitus(jdbc, "local_to_worker")) {
            System.getLogger("io.kvonce").log(Level.WARNING, "the " + sql.prefix + " tables are local to this "
                    + "Citus worker node, so programs that connect to other nodes can repeat messages or miss "
                    + "events; move the rows to the coordinator's tables, and connect there");
        }
        if (consumer != null && askCitus(jdbc, "local_to_coordinator")) {
            System.getLogger("io.kvonce").log(Level.WARNING,
                    "Citus can commit a change to a distributed table without the key, and so repeat it, "
                    + "because the inbox's tables are local; distribute them (docs/sql/growth.md)");
        }
    }

    /** Runs first, because on PostgreSQL a query of a missing table aborts the transaction. */
    private void checkNotElsewhere(Jdbc jdbc) {
        String schemas;
        try {
            schemas = sql.has("check_found") && jdbc.number(sql.get("check_found")) == 0 ? foundElsewhere(jdbc) : "";
        } catch (SQLException e) {
            throw sql.dialect.translate(e, "grant access to the schema of table " + sql.tableName("schema"));
        }
        if (!schemas.isEmpty()) {
            throw KvonceException.misconfigured("table " + sql.tableName("schema")
                    + " is missing, but the tables exist in schema " + schemas + "; name their schema with withSchema, "
                    + "or call createSchema only if you need separate, empty tables");
        }
    }

    private void checkTable(Jdbc jdbc, String table) throws SQLException {
        String name = "table " + sql.tableName(table);
        try {
            for (String probe : List.of("check_insert", "check_update", "check_delete")) {
                jdbc.update(sql.forTable(probe, table));
            }
        } catch (SQLException e) {
            throw sql.dialect.translate(e, "create " + name + ", and grant SELECT, INSERT, UPDATE and DELETE, "
                    + "or name its schema with withSchema");
        }
        if (sql.has("check_unique") && jdbc.number(sql.forTable("check_unique", table)) == 0) {
            throw KvonceException.misconfigured(name + " must have the column id as its primary key");
        }
        if (jdbc.number(sql.forTable("check_engine", table)) == 0) {
            throw KvonceException.misconfigured(
                    name + " must be transactional and durable: use InnoDB, a logged table or a journal on disk");
        }
    }

    /** Rejects a schema that would make the consumer forget its keys. */
    private void checkKeysAreHere(Jdbc jdbc, byte[] name) throws SQLException {
        List<String> schemas = sql.otherSchemas(jdbc);
        // hasKeys can read a whole table, so it runs only if there are other schemas.
        if (schemas.isEmpty() || hasKeys(jdbc, sql.quotedSchema(), name)) {
            return;
        }
        for (String schema : schemas) {
            if (hasKeysAndUnlock(jdbc, schema, name)) {
                throw KvonceException.misconfigured("the consumer has keys in schema " + schema + " and none in "
                        + sql.quotedSchema() + ", so its messages would be applied again; remove the schema option "
                        + "to keep an inbox per tenant, copy the inbox's rows, or give a new consumer its own name");
            }
        }
    }

    /** The locks on all tenants' tables could fill PostgreSQL's lock table. */
    private boolean hasKeysAndUnlock(Jdbc jdbc, String schema, byte[] name) throws SQLException {
        if (sql.dialect != Dialect.POSTGRES) {
            return hasKeys(jdbc, schema, name);
        }
        jdbc.execute("SAVEPOINT kvonce_keys");
        boolean found = hasKeys(jdbc, schema, name);
        jdbc.execute("ROLLBACK TO SAVEPOINT kvonce_keys; RELEASE SAVEPOINT kvonce_keys");
        return found;
    }

    private boolean hasKeys(Jdbc jdbc, String schema, byte[] name) throws SQLException {
        try {
            return jdbc.number(sql.inSchema("has_keys", schema, name)) > 0;
        } catch (SQLException e) { // MySQL also lists tables that we cannot read.
            if (sql.dialect == Dialect.MYSQL && sql.dialect.translate(e).is("NOT_ALLOWED")) {
                return false;
            }
            throw e;
        }
    }

    private void checkDurability(Jdbc jdbc) throws SQLException {
        try {
            String remedy = jdbc.row(sql.get("check_durability"), row -> row.getString(1));
            if (!remedy.isEmpty() && !warned.getAndSet(true)) {
                System.getLogger("io.kvonce").log(Level.WARNING, "a crash can lose committed messages, "
                        + "because the database does not sync each commit; set " + remedy);
            }
        } catch (SQLException e) { // A proxy may hide the settings. Only a lost transaction matters.
            if (sql.dialect == Dialect.POSTGRES || sql.dialect.isTransient(e)) {
                throw e;
            }
        }
    }

    private void checkVersion(Jdbc jdbc) {
        String table = sql.tableName("schema");
        long version;
        try {
            version = jdbc.number(sql.get("check_version"));
        } catch (SQLException e) {
            throw sql.dialect.translate(e, "create table " + table + ", and grant SELECT");
        }
        if (version == 0) {
            throw KvonceException.misconfigured("table " + table + " is empty, as after restoring a dump without data; "
                    + "call createSchema, or run INSERT INTO " + table + " (version) VALUES (" + VERSION + ")");
        }
        if (version != VERSION) {
            throw KvonceException.misconfigured(
                    "the tables have schema version " + version + ", but this client needs " + VERSION);
        }
    }
}
