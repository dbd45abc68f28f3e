package io.kvonce.spring;

import java.lang.reflect.Method;
import java.sql.SQLException;
import java.util.Objects;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.BeanWrapper;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ReflectionUtils;

/** The data source of a transaction manager, which may route each tenant to its own database. */
final class Database {
    // These methods are for subclasses, and nothing public returns the current target.
    private static final Method TARGET = Internals.method(AbstractRoutingDataSource.class, "determineTargetDataSource");
    private static final Method KEY = Internals.method(AbstractRoutingDataSource.class, "determineCurrentLookupKey");

    final DataSource source;
    private final @Nullable AbstractRoutingDataSource router;
    private final boolean lazy;

    Database(DataSource source) {
        this.source = source;
        router = unwrap(source, AbstractRoutingDataSource.class);
        lazy = router != null && unwrap(source, LazyConnectionDataSourceProxy.class) != null;
    }

    /** Returns null if the manager does not use JDBC. JPA's manager is an optional class. */
    static @Nullable Database of(TransactionManager manager) {
        BeanWrapper bean = new BeanWrapperImpl(manager);
        return bean.isReadableProperty("dataSource") && bean.getPropertyValue("dataSource") instanceof DataSource found
                ? new Database(found) : null;
    }

    private static <T> @Nullable T unwrap(DataSource source, Class<T> type) {
        try {
            return source.isWrapperFor(type) ? source.unwrap(type) : null;
        } catch (SQLException | RuntimeException e) {
            return null; // Some pools do not implement these methods.
        }
    }

    boolean routes() {
        return router != null;
    }

    /** Whether a router falls back to its default target, because nothing has selected a tenant. */
    boolean lacksTenant() {
        return router != null && ReflectionUtils.invokeMethod(KEY, router) == null;
    }

    /** A lazy proxy chooses the target only at a transaction's first statement. */
    boolean routesAtBegin() {
        return routes() && !lazy;
    }

    /** Returns the data source from which this thread would get a new connection now. */
    DataSource target() {
        return router == null
                ? source : (DataSource) Objects.requireNonNull(ReflectionUtils.invokeMethod(TARGET, router));
    }

    /** Returns false if a router without a default target does not know the selected tenant. */
    boolean hasTarget() {
        try {
            target();
            return true;
        } catch (RuntimeException e) {
            return false;
        }
    }

    /** Returns the connection of this thread's transaction. DataSourceUtils would open one if it had none. */
    @Nullable ConnectionHolder holder() {
        return TransactionSynchronizationManager.getResource(source) instanceof ConnectionHolder bound ? bound : null;
    }
}
