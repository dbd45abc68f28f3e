package io.kvonce.spring;

import io.kvonce.Dialect;
import io.kvonce.KvonceException;
import io.kvonce.Message;
import io.kvonce.Receipt;
import io.kvonce.SqlInbox;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.Locale;
import java.util.Objects;
import java.util.Set;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.BeanWrapper;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.NoSuchBeanDefinitionException;
import org.springframework.beans.factory.config.ConfigurableBeanFactory;
import org.springframework.beans.factory.config.EmbeddedValueResolver;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionException;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.interceptor.DefaultTransactionAttribute;
import org.springframework.transaction.interceptor.NoRollbackRuleAttribute;
import org.springframework.transaction.interceptor.RuleBasedTransactionAttribute;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.function.SingletonSupplier;

/** Records keys in the application's database. It owns the transaction, which {@code @Transactional} joins. */
final class SqlStore implements KeyStore {
    private final OnceMethod method;
    private final String consumer;
    private final KvonceProperties.Sql settings;
    private final @Nullable String schema;
    private final TransactionAttribute definition;
    private final Supplier<PlatformTransactionManager> manager;
    private final Supplier<DataSource> dataSource = SingletonSupplier.of(this::findDataSource);
    private volatile @Nullable Tables checked;

    private record Tables(Dialect dialect, SqlInbox inbox) {
    }

    SqlStore(OnceMethod method, String consumer, KvonceProperties.Sql settings, @Nullable String schema,
            ConfigurableBeanFactory beans) {
        this.method = method;
        this.consumer = consumer;
        this.settings = settings;
        this.schema = schema;
        AnnotationTransactionAttributeSource source = new AnnotationTransactionAttributeSource(false);
        source.setEmbeddedValueResolver(new EmbeddedValueResolver(beans));
        definition = Objects.requireNonNullElseGet(source.getTransactionAttribute(method.method(), method.beanType()),
                DefaultTransactionAttribute::new);
        method.require(definition.getPropagationBehavior() == TransactionDefinition.PROPAGATION_REQUIRED,
                "its changes must share a transaction with the key", "use the propagation REQUIRED");
        method.require(!definition.isReadOnly(), "its transaction must store the key", "remove readOnly");
        method.require(!(definition instanceof RuleBasedTransactionAttribute rules
                && rules.getRollbackRules().stream().anyMatch(NoRollbackRuleAttribute.class::isInstance)),
                "every exception must roll back", "remove noRollbackFor, and catch the exception in the method");
        method.require(!method.once().rerunnable() && method.once().idempotencyWindow().isEmpty(),
                "rerunnable and idempotencyWindow have no effect in SQL mode", "remove them, or set store = CLUSTER");
        manager = SingletonSupplier.of(() -> findManager(beans));
    }

    /** Asks Spring's own advice, so that both always choose the same manager. */
    private PlatformTransactionManager findManager(BeanFactory beans) {
        var lookup = new TransactionAspectSupport() {
            @Nullable TransactionManager find() {
                return determineTransactionManager(definition, method.beanType());
            }
        };
        lookup.setBeanFactory(beans);
        beans.getBeanProvider(TransactionInterceptor.class)
                .ifUnique(advice -> lookup.setTransactionManager(advice.getTransactionManager()));
        try {
            return (PlatformTransactionManager) Objects.requireNonNull(lookup.find());
        } catch (NoSuchBeanDefinitionException | ClassCastException e) {
            throw method.refusal("it has no transaction manager (" + e.getMessage() + ")",
                    "configure a DataSource, name a manager in @Transactional, or set store = CLUSTER");
        }
    }

    private DataSource findDataSource() {
        BeanWrapper bean = new BeanWrapperImpl(manager.get());
        if (bean.isReadableProperty("dataSource") && bean.getPropertyValue("dataSource") instanceof DataSource found) {
            return found;
        }
        throw method.refusal(bean.getWrappedClass().getSimpleName() + " has no DataSource",
                "name a JDBC or JPA transaction manager in @Transactional");
    }

    @Override
    public void check() {
        tables();
        TransactionStatus transaction = begin();
        try {
            connection();
        } finally {
            manager.get().rollback(transaction);
        }
    }

    /** Connects on first use, because the database may be down at startup. */
    private Tables tables() {
        Tables tables = checked;
        if (tables != null) {
            return tables;
        }
        try {
            Dialect dialect;
            try (Connection connection = dataSource.get().getConnection()) {
                dialect = Dialect.of(connection);
            }
            SqlInbox inbox = SqlInbox.of(dialect, consumer).withTablePrefix(settings.tablePrefix()).withSchema(schema)
                    .withRetention(settings.retention()).withClaimTimeout(settings.claimTimeout());
            if (settings.createSchema()) {
                inbox.createSchema(dataSource.get());
            }
            inbox.check(dataSource.get());
            tables = new Tables(dialect, inbox);
            checked = tables;
            return tables;
        } catch (SQLException e) {
            throw Failure.waiting("cannot connect to the database", e);
        } catch (KvonceException e) {
            throw e.code().equals(Failure.UNAVAILABLE) ? Failure.ofStore(e) : new Failure(Failure.Kind.HALT, e.code(),
                    e.getMessage() + "; kvonce.sql.create-schema=true creates missing tables", null);
        }
    }

    @Override
    public String apply(Message message, Delivery delivery, MethodInvocation invocation) {
        Tables tables = tables();
        TransactionStatus transaction = begin();
        try {
            Receipt<Void> receipt;
            try {
                receipt = tables.inbox.onceWithoutSavepoint(connection(), message, c -> {
                    delivery.proceed(invocation);
                    transaction.flush(); // JPA's callbacks must run before the inbox checks the transaction.
                });
            } catch (KvonceException e) {
                if (!delivery.entered && Letter.RECORD_STATES.contains(e.code())) {
                    manager.get().commit(transaction); // Waits until a standby has the record, too.
                }
                throw Failure.ofStore(e);
            }
            guardCommitHooks(transaction);
            manager.get().commit(transaction);
            return receipt.status().name().toLowerCase(Locale.ROOT);
        } catch (RuntimeException | Error e) {
            Failure failure = Failure.ofHandler(e);
            rollBack(transaction, failure, Failure.causes(e).anyMatch(tables.dialect::isReadOnly));
            // After a lost connection, the error of Spring's rollback can hide the method's.
            boolean outage = tables.dialect.isTransient(e)
                    || delivery.thrown != null && tables.dialect.isTransient(delivery.thrown);
            if (outage && delivery.entered && failure.kind != Failure.Kind.WAIT) {
                // The message may be the cause. In a real outage, the next attempt fails before the method.
                throw new Failure(Failure.Kind.SUSPECT, "HANDLER_FAILED", "the database is unavailable or busy", e);
            }
            throw outage ? Failure.waiting("the database is unavailable or busy", e) : failure;
        }
    }

    /** If a hook swallows an error of the database, the commit can roll back and still report success. */
    private void guardCommitHooks(TransactionStatus transaction) {
        if (TransactionSynchronizationManager.isSynchronizationActive()
                && !TransactionSynchronizationManager.getSynchronizations().isEmpty()) {
            execute("SAVEPOINT kvonce_hooks");
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void beforeCommit(boolean readOnly) {
                    transaction.flush();
                    execute("RELEASE SAVEPOINT kvonce_hooks");
                }
            });
        }
    }

    private void execute(String sql) {
        try (Statement statement = connection().createStatement()) {
            statement.execute(sql);
        } catch (SQLException e) {
            throw new IllegalStateException("the transaction failed before its commit", e);
        }
    }

    private TransactionStatus begin() {
        try {
            return manager.get().getTransaction(definition);
        } catch (TransactionException e) {
            throw Failure.waiting("cannot begin a transaction", e);
        }
    }

    /** DataSourceUtils would open a second connection if the transaction had none. */
    private Connection connection() {
        if (TransactionSynchronizationManager.getResource(dataSource.get()) instanceof ConnectionHolder holder) {
            return holder.getConnection();
        }
        throw new Failure(Failure.Kind.HALT, "INVALID_OPTION", "the transaction manager does not share its JDBC "
                + "connection; give it a JpaDialect that does, such as HibernateJpaDialect", null);
    }

    private void rollBack(TransactionStatus transaction, Failure failure, boolean discard) {
        try {
            if (discard && !transaction.isCompleted()) {
                connection().abort(Runnable::run); // After a switchover, only a new connection reaches the primary.
            }
        } catch (SQLException e) {
            failure.addSuppressed(e);
        }
        try {
            if (!transaction.isCompleted()) {
                manager.get().rollback(transaction);
            }
        } catch (RuntimeException e) {
            failure.addSuppressed(e);
        }
    }

    @Override
    public boolean canReplay(Message message, Duration keyAge) {
        return tables().inbox.canReplay(dataSource.get(), message, keyAge);
    }

    @Override
    public void pinEntity(Message message) {
        tables().inbox.pinEntity(dataSource.get(), message);
    }

    /** Deletes the expired keys of all consumers, unless the database is among those already cleaned. */
    void cleanup(Set<DataSource> cleaned) {
        if (cleaned.add(dataSource.get())) {
            tables().inbox.cleanup(dataSource.get());
        }
    }
}
