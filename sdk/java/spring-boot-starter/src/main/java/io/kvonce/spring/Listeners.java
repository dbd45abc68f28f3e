package io.kvonce.spring;

import io.kvonce.Client;
import java.lang.annotation.Annotation;
import java.lang.reflect.Method;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.SmartLifecycle;
import org.springframework.context.support.AbstractApplicationContext;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.scheduling.concurrent.CustomizableThreadFactory;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;

/** All {@link Once} methods of the application. It checks them before their containers start. */
final class Listeners implements SmartLifecycle, DisposableBean {
    private static final Logger LOG = LoggerFactory.getLogger(Listeners.class);
    private static final Duration STALL = Duration.ofSeconds(15);

    private final Map<String, OnceListener> byConsumer = new ConcurrentSkipListMap<>();
    private final PoolSlots poolSlots = new PoolSlots();
    private final KvonceProperties properties;
    private final InboxTables tables;
    private final ConfigurableApplicationContext context;
    private volatile @Nullable ScheduledExecutorService timers;

    Listeners(KvonceProperties properties, InboxTables tables, ConfigurableApplicationContext context) {
        this.properties = properties;
        this.tables = tables;
        this.context = context;
    }

    boolean enabled() {
        return properties.enabled();
    }

    boolean usesSql() {
        return all().stream().anyMatch(listener -> listener.method.once().store() == Once.Store.SQL);
    }

    OnceListener add(OnceMethod method) {
        method.check();
        UnaryOperator<String> resolve = context.getEnvironment()::resolveRequiredPlaceholders;
        String consumer = resolve.apply(method.once().consumer());
        method.require(!consumer.isBlank() && !consumer.contains("#{"), "its consumer is empty or an expression",
                "use a fixed name or a property placeholder");
        KeyStore store = store(method, consumer);
        OnceListener listener = new OnceListener(method, consumer, resolve.apply(method.once().deadLetters()), store,
                properties.retry(), context);
        method.require(byConsumer.putIfAbsent(consumer, listener) == null,
                "another listener has the consumer " + consumer + ", so they would skip each other's keys",
                "give each its own consumer");
        return listener;
    }

    private KeyStore store(OnceMethod method, String consumer) {
        if (method.once().store() == Once.Store.CLUSTER) {
            Client client = context.getBeanProvider(Client.class).getIfUnique();
            if (client == null) {
                throw method.refusal("it has no cluster", "set kvonce.cluster.endpoints, or define one Client bean");
            }
            String window = context.getEnvironment().resolveRequiredPlaceholders(method.once().idempotencyWindow());
            return new ClusterStore(method, consumer, client, window, properties.cluster().lease());
        }
        method.require(ClassUtils.isPresent("org.springframework.jdbc.core.JdbcTemplate", context.getClassLoader()),
                "SQL mode needs JDBC", "add spring-boot-starter-jdbc, or set store = CLUSTER");
        KvonceProperties.Reaction onMismatch = properties.sql().onMismatch();
        return new SqlStore(method, consumer, tables, poolSlots, onMismatch, context.getBeanFactory());
    }

    /** Returns the listener of a method, if it has one. */
    List<OnceListener> find(Object bean, @Nullable Method method) {
        return of(bean).filter(listener -> method != null && listener.method.method()
                .equals(AopUtils.getMostSpecificMethod(method, listener.method.beanType()))).toList();
    }

    /** Returns the handlers of a class-level listener, if any of them has {@link Once}. */
    List<OnceListener> findHandlers(Object bean, Class<? extends Annotation> annotation) {
        List<OnceListener> handlers = of(bean)
                .filter(listener -> AnnotationUtils.findAnnotation(listener.method.method(), annotation) != null)
                .toList();
        for (OnceListener handler : handlers) {
            handler.method.require(handler.deadLetters.equals(handlers.get(0).deadLetters),
                    "the handlers of a class share one container", "give them the same deadLetters");
        }
        handlers.stream().findFirst().ifPresent(first -> first.method.checkOtherHandlers(annotation));
        return handlers;
    }

    private Stream<OnceListener> of(Object bean) {
        Class<?> type = ClassUtils.getUserClass(AopUtils.getTargetClass(bean));
        return all().stream().filter(listener -> listener.method.beanType() == type);
    }

    OnceListener named(String consumer) {
        OnceListener listener = byConsumer.get(consumer);
        Assert.notNull(listener, "no @Once method has the consumer " + consumer + "; use " + byConsumer.keySet());
        return listener;
    }

    Collection<OnceListener> all() {
        return byConsumer.values();
    }

    /** Migrations have run by this phase, and containers start much later. */
    @Override
    public int getPhase() {
        return -1;
    }

    @Override
    public void start() {
        if (!enabled()) {
            LOG.warn("kvonce.enabled=false, so duplicates are applied again, and failures go to Spring's error "
                    + "handlers; use this only in tests");
        }
        all().forEach(Listeners::check);
        if (usesSql() && context instanceof AbstractApplicationContext known) {
            CommitHooks.watch(known.getApplicationListeners());
        }
        if (enabled() && all().isEmpty()) {
            createTables();
        }
        CustomizableThreadFactory threads = new CustomizableThreadFactory("kvonce-timer-");
        threads.setDaemon(true);
        // Each task has a thread, so that a hung cleanup does not silence the warnings.
        ScheduledExecutorService executor = Executors.newScheduledThreadPool(2, threads);
        executor.scheduleWithFixedDelay(() -> all().forEach(listener -> listener.logStalls(STALL)),
                STALL.toSeconds(), STALL.toSeconds(), TimeUnit.SECONDS);
        long interval = properties.sql().cleanupInterval().toMillis();
        if (interval > 0) {
            executor.scheduleWithFixedDelay(this::cleanup, interval, interval, TimeUnit.MILLISECONDS);
        }
        timers = executor;
    }

    /** A mistake fails the startup. An outage does not, since the listener can wait for its end. */
    private static void check(OnceListener listener) {
        listener.method.require(!listener.bindings.isEmpty(), "it has no container that kvonce can configure",
                "add Boot's Kafka or RabbitMQ starter, and keep the default endpoint registry");
        try {
            listener.store.check();
        } catch (Failure e) {
            listener.method.require(e.kind != Failure.Kind.HALT, "its store is unusable", e.getMessage());
            LOG.warn("Cannot check the store of consumer {} yet: {}", listener.consumer, e.reason());
        }
        List<String> missing = new ArrayList<>();
        for (Binding binding : listener.bindings) {
            try {
                missing.addAll(binding.container().isAutoStartup() ? binding.missingTargets() : List.of());
            } catch (Exception e) {
                LOG.warn("Cannot check the dead-letter target of consumer {}: {}", listener.consumer, e.toString());
            }
        }
        listener.method.require(missing.isEmpty(), "the dead-letter topic or queue " + missing + " does not exist",
                "create it, or set deadLetters");
        LOG.info("Consumer {} skips duplicates, and writes dead letters without the application's templates; see the "
                + "health indicator kvonce and the meters kvonce.listener.*", listener.consumer);
    }

    /** The {@link Inbox} bean's first caller already holds a connection, which may be the pool's last. */
    private void createTables() {
        try {
            context.getBeanProvider(DataSource.class).ifUnique(tables::create);
        } catch (RuntimeException e) {
            LOG.warn("Cannot create the inbox's tables yet: {}", e.getMessage());
        }
    }

    private void cleanup() {
        for (OnceListener listener : all()) {
            try {
                if (listener.store instanceof SqlStore store) {
                    store.openDefault();
                }
            } catch (RuntimeException e) {
                LOG.warn("Cannot delete expired keys; retrying later: {}", e.getMessage());
            }
        }
        tables.cleanup();
    }

    @Override
    public void stop() {
        ScheduledExecutorService executor = timers;
        timers = null;
        if (executor != null) {
            executor.shutdownNow();
        }
    }

    @Override
    public boolean isRunning() {
        return timers != null;
    }

    @Override
    public void destroy() {
        all().forEach(listener -> listener.bindings.forEach(Binding::close));
    }
}
