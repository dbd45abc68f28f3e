package io.kvonce.spring;

import io.kvonce.Dialect;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Objects;
import org.jspecify.annotations.Nullable;

/**
 * Where a connection leads. A transaction's connection need not come from its manager's data source,
 * as with Hibernate's {@code MultiTenantConnectionProvider}, and background work cannot follow it.
 */
record Location(String catalog, String url) {
    static final String REMEDY = "give the transaction manager an AbstractRoutingDataSource that lists each database";

    /** On MySQL, the schema option names the database, so the connection's own does not matter. */
    static Location of(Connection connection, @Nullable String schema) throws SQLException {
        boolean named = schema != null && Dialect.of(connection) == Dialect.MYSQL;
        return new Location(named ? schema : Objects.toString(connection.getCatalog(), ""),
                Objects.toString(connection.getMetaData().getURL(), ""));
    }

    /** Omits the URL, which can contain a password. */
    @Override
    public String toString() {
        return catalog;
    }
}
