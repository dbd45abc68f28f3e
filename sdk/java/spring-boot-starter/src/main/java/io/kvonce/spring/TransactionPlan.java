package io.kvonce.spring;

import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.NoSuchBeanDefinitionException;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.config.EmbeddedValueResolver;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.interceptor.NoRollbackRuleAttribute;
import org.springframework.transaction.interceptor.RuleBasedTransactionAttribute;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * How the starter begins the transactions of one method in SQL mode.
 *
 * @param hibernateTenant returns the tenant that a new Hibernate session would have, if any
 */
record TransactionPlan(OnceMethod method, TransactionDefinition definition, PlatformTransactionManager manager,
        Database database, Supplier<@Nullable Object> hibernateTenant, KvonceProperties.Reaction onMismatch) {
    static final String TENANT_REMEDY =
            "select the tenant before the method runs, in a RecordInterceptor or the container's advice chain";
    /** Adding the annotation changes what JPA services see, so the error explains both remedies. */
    private static final String UNDECLARED_REMEDIES = """
            choose one of two remedies, because adding the annotation alone can lose an update \
            (docs/sql/spring.md#choose-the-transaction).
            1. To keep the services' separate transactions, replace @Once with Inbox.once in each service that \
            writes, each with its own consumer name. A new name lacks the old keys, so drain the queue or copy \
            the keys first.
            2. To let all services share one transaction and persistence context, add @Transactional to the method \
            or the class that declares it. Then lock an entity at its first read or give it a @Version, flush \
            before JDBC statements, and change no entity that must not be stored. The services commit only after \
            the listener returns, so a message that it sends precedes their rows, and a Java lock around a service \
            does not cover its commit. A service's exception rolls back everything, even if the listener catches it.""";
    private static final String TENANT_RESOLVER = "org.hibernate.context.spi.CurrentTenantIdentifierResolver";

    static TransactionPlan of(OnceMethod method, TransactionAttribute definition, KvonceProperties.Reaction onMismatch,
            ConfigurableListableBeanFactory beans) {
        PlatformTransactionManager manager = manager(method, definition, beans);
        Database database = Database.of(manager);
        if (database == null) {
            throw method.refusal(manager.getClass().getSimpleName() + " has no DataSource",
                    "name a JDBC or JPA transaction manager in @Transactional");
        }
        return new TransactionPlan(method, definition, manager, database, hibernateTenant(manager, beans), onMismatch);
    }

    /** Whether the services of that manager can join the transaction. */
    boolean isSharedWith(@Nullable TransactionManager other) {
        return other == manager
                || other instanceof DataSourceTransactionManager jdbc && jdbc.getDataSource() == database.source;
    }

    /** Identifies the tenant that this thread has selected. */
    List<@Nullable Object> tenant() {
        return Arrays.asList(database.target(), hibernateTenant.get());
    }

    /** Like {@link #tenant}, but ignores routers inside the first one. */
    List<@Nullable Object> outerTenant() {
        return Arrays.asList(database.outerTarget(), hibernateTenant.get());
    }

    static TransactionAttribute definition(OnceMethod method, ConfigurableListableBeanFactory beans) {
        AnnotationTransactionAttributeSource source = new AnnotationTransactionAttributeSource(false);
        source.setEmbeddedValueResolver(new EmbeddedValueResolver(beans));
        TransactionAttribute declared = source.getTransactionAttribute(method.method(), method.beanType());
        if (declared == null) {
            throw method.refusal("it has no @Transactional", UNDECLARED_REMEDIES);
        }
        method.require(declared.getPropagationBehavior() == TransactionDefinition.PROPAGATION_REQUIRED,
                "its changes must share a transaction with the key", "use the propagation REQUIRED");
        method.require(!declared.isReadOnly(), "its transaction must store the key", "remove readOnly");
        method.require(!(declared instanceof RuleBasedTransactionAttribute rules
                && rules.getRollbackRules().stream().anyMatch(NoRollbackRuleAttribute.class::isInstance)),
                "every exception must roll back", "remove noRollbackFor, and catch the exception in the method");
        return declared;
    }

    /** Asks Spring's own advice, so that both always choose the same manager. */
    private static PlatformTransactionManager manager(OnceMethod method, TransactionAttribute definition,
            BeanFactory beans) {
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

    private static Supplier<@Nullable Object> hibernateTenant(TransactionManager manager,
            ConfigurableListableBeanFactory beans) {
        if (!ClassUtils.hasMethod(manager.getClass(), "getEntityManagerFactory")
                || !ClassUtils.isPresent(TENANT_RESOLVER, beans.getBeanClassLoader())) {
            return () -> null;
        }
        Class<?> type = ClassUtils.resolveClassName(TENANT_RESOLVER, beans.getBeanClassLoader());
        Method resolve = Internals.method(type, "resolveCurrentTenantIdentifier");
        Object resolver = beans.getBeanProvider(type).getIfUnique();
        return () -> {
            try {
                return resolver == null ? null : ReflectionUtils.invokeMethod(resolve, resolver);
            } catch (RuntimeException e) {
                // The resolver requires a tenant, but it may belong to another
                // EntityManagerFactory.
                return null;
            }
        };
    }
}
