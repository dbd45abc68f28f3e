package io.kvonce.spring;

import io.kvonce.Dialect;
import io.kvonce.KvonceException;
import io.kvonce.RelayOptions;
import io.kvonce.SqlOutbox;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.context.ApplicationContext;
import org.springframework.context.SmartLifecycle;
import org.springframework.transaction.TransactionManager;
import org.springframework.util.Assert;
import org.springframework.util.function.SingletonSupplier;

/** Runs a relay for each database that can hold events. */
final class OutboxRelays implements SmartLifecycle, DisposableBean {
    private static final Logger LOG = LoggerFactory.getLogger(Outbox.class);
    /** The relay stops after listeners and web servers, and before the brokers' connection factories. */
    private static final int PHASE = 1000;
    private static final long REFRESH_MILLIS = 10_000;
    private static final long STOP_SECONDS = 20;

    private final OutboxProperties properties;
    private final KvonceProperties common;
    private final ApplicationContext context;
    private final RelayOptions options;
    private final Supplier<Database> database;
    private final Map<DataSource, OutboxTarget> targets = new ConcurrentHashMap<>();
    private final Lock lock = new ReentrantLock();
    private final Map<DataSource, Thread> threads = new HashMap<>(); // guarded by lock
    private Set<DataSource> listed = Set.of(); // guarded by lock
    private volatile @Nullable OutboxPublisher publisher;
    private volatile @Nullable Thread supervisor;
    private volatile boolean measured;
    private volatile List<SqlOutbox.Status> statuses = List.of();

    OutboxRelays(OutboxProperties properties, KvonceProperties common, ApplicationContext context) {
        this.properties = properties;
        this.common = common;
        this.context = context;
        options = properties.relayOptions();
        database = SingletonSupplier.of(() -> findDatabase(context, properties.transactionManager()));
        outbox(Dialect.POSTGRES); // Reports an invalid setting even if the database is down.
    }

    /** Chooses the named manager's database, the primary manager's, or the only one. */
    private static Database findDatabase(BeanFactory beans, @Nullable String managerName) {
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
        return database;
    }

    SqlOutbox outbox(Dialect dialect) {
        return SqlOutbox.of(dialect, properties.name()).withTablePrefix(properties.tablePrefix())
                .withSchema(common.sql().schema()).withMaxEventBytes(properties.maxEventBytes())
                .withDestination(properties.destination());
    }

    /** Returns the outbox in a transaction's database, and makes sure that a relay reads it. */
    OutboxTarget targetOf(Database transaction) {
        DataSource source = transaction.target();
        OutboxTarget known = targets.get(source);
        if (known != null) {
            return known;
        }
        String label = database.get().targets().get(source);
        if (label == null && !database.get().source.equals(transaction.source)) {
            throw CallerTransaction.misuse("Outbox.add was called in a transaction on a database that no relay "
                    + "reads; use the outbox's transaction manager, or set kvonce.outbox.transaction-manager");
        }
        if (label == null && common.enabled() && !properties.relay()) {
            throw CallerTransaction.misuse("Outbox.add was called for a target that the routing data source does not "
                    + "list, so no relay would find the event; add it to setTargetDataSources, or run the relay here");
        }
        return locked(() -> {
            if (label == null && !targets.containsKey(source)) {
                LOG.warn("The routing data source does not list the target {}, so after a restart its events "
                        + "wait for its next one; add it to setTargetDataSources", source);
            }
            watch(source, Objects.requireNonNullElse(label, "an unlisted target"));
            return targets.get(source);
        });
    }

    @Override
    public void start() {
        if (!common.enabled()) {
            return;
        }
        context.getBean("kvonceOutboxMigrations");
        boolean routes = database.get().routes();
        if (properties.relay() && publisher == null) {
            publisher = OutboxPublisher.create(properties, context);
        }
        Thread thread = newThread(this::supervise);
        List<CompletableFuture<@Nullable KvonceException>> checks = locked(() -> {
            supervisor = thread;
            return refresh();
        });
        for (CompletableFuture<@Nullable KvonceException> check : checks) {
            KvonceException mistake = check.join();
            if (mistake != null && !routes) { // A router's target may be one that never holds events.
                stop();
                throw mistake;
            }
        }
        thread.start();
        LOG.info("Outbox {} publishes without the application's templates, so their metrics and send spans do not "
                + "cover its events; see the meters kvonce.outbox.*", properties.name());
    }

    /** Follows tenants that are added and removed, and reads the status so that a scrape never waits. */
    private void supervise() {
        try {
            while (supervisor == Thread.currentThread()) {
                if (measured) {
                    statuses = targets.values().stream().flatMap(target -> target.status().stream()).toList();
                }
                Thread.sleep(REFRESH_MILLIS);
                locked(this::refresh);
            }
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    private List<CompletableFuture<@Nullable KvonceException>> refresh() {
        Map<DataSource, String> current = database.get().targets();
        listed.stream().filter(source -> !current.containsKey(source)).forEach(removed -> {
            LOG.warn("The routing data source no longer has the target {}, so its events are not published", removed);
            targets.remove(removed);
            Thread thread = threads.remove(removed);
            if (thread != null) {
                thread.interrupt();
            }
        });
        listed = Set.copyOf(current.keySet());
        targets.keySet().forEach(source -> current.putIfAbsent(source, "an unlisted target"));
        return current.entrySet().stream().map(each -> watch(each.getKey(), each.getValue())).toList();
    }

    private CompletableFuture<@Nullable KvonceException> watch(DataSource source, String label) {
        OutboxTarget target = targets.computeIfAbsent(source,
                key -> new OutboxTarget(key, label, this::outbox, common.sql().createSchema(), common.sql().schema()));
        if (!isRunning() || threads.containsKey(source)) {
            return CompletableFuture.completedFuture(null);
        }
        CompletableFuture<@Nullable KvonceException> firstCheck = new CompletableFuture<>();
        Thread thread = newThread(() -> {
            try {
                target.run(outbox -> relay(outbox, source), firstCheck);
            } finally {
                firstCheck.complete(null);
            }
        });
        threads.put(source, thread);
        thread.start();
        return firstCheck;
    }

    private void relay(SqlOutbox outbox, DataSource source) {
        OutboxPublisher current = publisher;
        if (current != null) {
            outbox.relay(source, options, current);
        }
    }

    /** A process that only relays must stay alive. The thread must not inherit a request's tenant. */
    private Thread newThread(Runnable work) {
        Thread thread = new Thread(null, work, "kvonce-outbox", 0, false);
        thread.setDaemon(!properties.relay());
        thread.setContextClassLoader(context.getClassLoader());
        return thread;
    }

    @Override
    public void stop() {
        List<Thread> stopping = locked(() -> {
            List<Thread> all = new ArrayList<>(threads.values());
            Optional.ofNullable(supervisor).ifPresent(all::add);
            supervisor = null;
            threads.clear();
            return all;
        });
        stopping.forEach(Thread::interrupt);
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(STOP_SECONDS);
        try {
            for (Thread thread : stopping) {
                TimeUnit.NANOSECONDS.timedJoin(thread, deadline - System.nanoTime());
            }
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
        Optional.ofNullable(publisher).ifPresent(OutboxPublisher::disconnect);
    }

    /** After a failed startup, Spring 6 destroys beans without stopping them. */
    @Override
    public void destroy() {
        if (isRunning()) {
            stop();
        }
    }

    @Override
    public boolean isRunning() {
        return supervisor != null;
    }

    @Override
    public int getPhase() {
        return PHASE;
    }

    void measure() {
        measured = true;
    }

    /** Returns the latest status of each database that has responded. */
    List<SqlOutbox.Status> statuses() {
        return statuses;
    }

    private <T> T locked(Supplier<T> action) {
        lock.lock();
        try {
            return action.get();
        } finally {
            lock.unlock();
        }
    }
}
