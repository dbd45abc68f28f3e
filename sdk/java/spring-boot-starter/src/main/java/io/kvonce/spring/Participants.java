package io.kvonce.spring;

import java.io.Serializable;
import java.lang.reflect.Method;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.Advisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.interceptor.DelegatingTransactionAttribute;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.transaction.interceptor.TransactionAttributeSource;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.TransactionOperations;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.ReflectionUtils;

/**
 * Reports the code that joins a {@link ListenerTransaction}. A transaction manager has no hook for
 * that, so this class decorates its callers: transaction advice and templates.
 */
final class Participants implements BeanPostProcessor, SmartInitializingSingleton {
    private static final Method MANAGER = Internals.method(TransactionAspectSupport.class,
            "determineTransactionManager", TransactionAttribute.class, Class.class);

    private final ObjectProvider<Listeners> listeners;
    private final Queue<Runnable> pending = new ConcurrentLinkedQueue<>();
    private volatile @Nullable Boolean needed;

    Participants(ObjectProvider<Listeners> listeners) {
        this.listeners = listeners;
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (needed == null) {
            pending.add(() -> inspect(bean, name));
        } else if (Boolean.TRUE.equals(needed)) {
            inspect(bean, name);
        }
        return bean;
    }

    /** Only now are all listeners known. Without one in SQL mode, the application's beans stay untouched. */
    @Override
    public void afterSingletonsInstantiated() {
        needed = listeners.getObject().usesSql();
        if (Boolean.TRUE.equals(needed)) {
            pending.forEach(Runnable::run);
        }
        pending.clear();
    }

    private static void inspect(Object bean, String name) {
        for (Object layer = bean; layer != null; layer = AopProxyUtils.getSingletonTarget(layer)) {
            decorate(layer, name);
            if (layer instanceof Advised proxy) { // Each Spring Data repository has its own advice.
                for (Advisor advisor : proxy.getAdvisors()) {
                    decorate(advisor.getAdvice(), name);
                }
            } else {
                decorateFields(layer, name);
            }
        }
    }

    /** A template with its own isolation level is usually a field, not a bean. */
    private static void decorateFields(Object bean, String name) {
        try {
            ReflectionUtils.doWithFields(bean.getClass(), field -> {
                if (TransactionOperations.class.isAssignableFrom(field.getType()) && field.trySetAccessible()) {
                    decorate(field.get(bean), name);
                }
            });
        } catch (IllegalStateException e) {
            return; // A library's class can have fields of types that are not on the class path.
        }
    }

    private static void decorate(@Nullable Object caller, String beanName) {
        if (caller instanceof TransactionAspectSupport advice) {
            TransactionAttributeSource source = advice.getTransactionAttributeSource();
            if (source != null && !(source instanceof CheckedSource)) {
                advice.setTransactionAttributeSource(new CheckedSource(advice, source));
            }
        } else if (caller instanceof TransactionTemplate template
                && template.getTransactionManager() instanceof AbstractPlatformTransactionManager manager) {
            template.setTransactionManager(new CheckedManager(manager, "a TransactionTemplate of bean " + beanName));
        }
    }

    private record CheckedSource(TransactionAspectSupport advice, TransactionAttributeSource source)
            implements TransactionAttributeSource, Serializable {
        /** A session-scoped bean is serialized with its advice. */
        private Object writeReplace() {
            return source;
        }

        @Override
        public boolean isCandidateClass(Class<?> type) {
            return source.isCandidateClass(type);
        }

        /** The advice calls this at the start of each invocation. */
        @Override
        public @Nullable TransactionAttribute getTransactionAttribute(Method method, @Nullable Class<?> type) {
            TransactionAttribute wanted = source.getTransactionAttribute(method, type);
            Delivery delivery = Delivery.CURRENT.get();
            if (wanted == null || delivery == null || delivery.transaction == null || !delivery.transaction.isJoinedBy(
                    (TransactionManager) ReflectionUtils.invokeMethod(MANAGER, advice, wanted, type), wanted)) {
                return wanted;
            }
            String name = method.getDeclaringClass().getSimpleName() + "." + method.getName();
            delivery.transaction.check(name, wanted);
            return wanted.getPropagationBehavior() == TransactionDefinition.PROPAGATION_NESTED
                    ? wanted : notingRollback(wanted, name, delivery);
        }
    }

    @SuppressWarnings("serial")
    private static TransactionAttribute notingRollback(TransactionAttribute wanted, String name, Delivery delivery) {
        return new DelegatingTransactionAttribute(wanted) {
            @Override
            public boolean rollbackOn(Throwable error) {
                boolean rollback = super.rollbackOn(error);
                if (rollback) {
                    delivery.noteRollback(name, error);
                }
                return rollback;
            }
        };
    }

    private record CheckedManager(PlatformTransactionManager manager, String name)
            implements PlatformTransactionManager {
        @Override
        public TransactionStatus getTransaction(@Nullable TransactionDefinition wanted) {
            Delivery delivery = Delivery.CURRENT.get();
            if (wanted != null && delivery != null && delivery.transaction != null
                    && delivery.transaction.isJoinedBy(manager, wanted)) {
                delivery.transaction.check(name, wanted);
            }
            return manager.getTransaction(wanted);
        }

        @Override
        public void commit(TransactionStatus status) {
            manager.commit(status);
        }

        @Override
        public void rollback(TransactionStatus status) {
            manager.rollback(status);
        }
    }
}
