package io.kvonce.spring;

import java.lang.reflect.Method;
import java.sql.SQLException;
import java.util.ConcurrentModificationException;
import java.util.HashMap;
import java.util.Map;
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
    // Spring offers these methods only to subclasses, and no public method returns the current
    // target, so they are called by reflection.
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

    static <T> @Nullable T unwrap(DataSource source, Class<T> type) {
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
        return router != null && (ReflectionUtils.invokeMethod(KEY, router) == null || next().lacksTenant());
    }

    /** Follows the routers as far as a new transaction does. A lazy proxy waits for the first statement. */
    Database atBegin() {
        return routes() && !lazy && hasTarget() ? next().atBegin() : this;
    }

    /** Returns the data source from which this thread would get a new connection now, behind all routers. */
    DataSource target() {
        return routes() ? next().target() : source;
    }

    DataSource outerTarget() {
        return routes() ? next().source : source;
    }

    private Database next() {
        return new Database((DataSource) Objects.requireNonNull(ReflectionUtils.invokeMethod(TARGET, router)));
    }

    /** Returns the targets that are known now, each with a name for the log. */
    Map<DataSource, String> targets() {
        Map<DataSource, String> found = new HashMap<>();
        collect("the database", found);
        return found;
    }

    private void collect(String label, Map<DataSource, String> found) {
        if (router == null) {
            found.putIfAbsent(source, label);
            return;
        }
        try {
            router.getResolvedDataSources()
                    .forEach((key, target) -> new Database(target).collect("the target " + key, found));
            DataSource fallback = router.getResolvedDefaultDataSource();
            if (fallback != null) {
                new Database(fallback).collect("the default target", found);
            }
        } catch (IllegalStateException | ConcurrentModificationException e) {
            // A subclass can keep its own targets, or be reloading them. Adding an event finds them too.
        }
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

    /** Replaces the holder of this thread's transaction. */
    void bind(ConnectionHolder holder) {
        TransactionSynchronizationManager.unbindResourceIfPossible(source);
        TransactionSynchronizationManager.bindResource(source, holder);
    }
}
