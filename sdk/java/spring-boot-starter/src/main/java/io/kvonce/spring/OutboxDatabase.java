package io.kvonce.spring;

import java.sql.SQLException;
import java.util.ConcurrentModificationException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.transaction.TransactionManager;
import org.springframework.util.Assert;

/** The data source that has the outbox, and the targets to which it routes. */
record OutboxDatabase(Database database) {
    /** Chooses the named manager's database, the primary manager's, or the only one. */
    static OutboxDatabase find(BeanFactory beans, @Nullable String managerName) {
        ObjectProvider<TransactionManager> managers = beans.getBeanProvider(TransactionManager.class);
        TransactionManager chosen =
                managerName == null ? managers.getIfUnique() : beans.getBean(managerName, TransactionManager.class);
        Database database = chosen == null ? null : Database.of(chosen);
        if (database == null && managerName == null) {
            List<Database> all = managers.stream().map(Database::of).filter(Objects::nonNull).toList();
            database = all.stream().map(each -> each.source).distinct().count() == 1 ? all.get(0) : null;
        }
        Assert.state(database != null, "kvonce.outbox needs one JDBC or JPA transaction manager; configure a "
                + "DataSource, or name the manager in kvonce.outbox.transaction-manager");
        return new OutboxDatabase(database);
    }

    /** Follows routers that route to other routers, as by tenant and then by read-only. */
    static DataSource currentTarget(Database database) {
        return database.routes() ? currentTarget(new Database(database.target())) : database.source;
    }

    boolean routes() {
        return database.routes();
    }

    boolean isSameAs(Database other) {
        return database.source.equals(other.source);
    }

    /** Returns the targets that are known now, each with a name for the log. */
    Map<DataSource, String> targets() {
        Map<DataSource, String> found = new HashMap<>();
        collect(database.source, "the database", found);
        return found;
    }

    private static void collect(DataSource source, String label, Map<DataSource, String> found) {
        if (!new Database(source).routes()) {
            found.putIfAbsent(source, label);
            return;
        }
        try {
            AbstractRoutingDataSource router = source.unwrap(AbstractRoutingDataSource.class);
            router.getResolvedDataSources().forEach((key, target) -> collect(target, "the target " + key, found));
            DataSource fallback = router.getResolvedDefaultDataSource();
            if (fallback != null) {
                collect(fallback, "the default target", found);
            }
        } catch (SQLException | IllegalStateException | ConcurrentModificationException e) {
            // A subclass can keep its own targets, or be reloading them. Adding an event finds them too.
        }
    }
}
