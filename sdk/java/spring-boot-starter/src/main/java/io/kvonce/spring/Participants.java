package io.kvonce.spring;

import java.io.Serializable;
import java.lang.reflect.Method;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.Advisor;
import org.springframework.aop.Pointcut;
import org.springframework.aop.PointcutAdvisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.aop.support.DefaultPointcutAdvisor;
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
                decorateAdvice(proxy, name);
            } else {
                decorateFields(layer, name);
            }
        }
    }

    private static void decorateAdvice(Advised proxy, String name) {
        Advisor[] advisors = proxy.getAdvisors();
        boolean canAdd = !proxy.isFrozen() && proxy.indexOf(Boundary.INSTANCE) < 0;
        for (int i = advisors.length - 1; i >= 0; i--) {
            decorate(advisors[i].getAdvice(), name);
            if (canAdd && advisors[i].getAdvice() instanceof TransactionAspectSupport) {
                Pointcut methods = advisors[i] instanceof PointcutAdvisor some ? some.getPointcut() : Pointcut.TRUE;
                proxy.addAdvisor(i + 1, new DefaultPointcutAdvisor(methods, Boundary.INSTANCE));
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
            if (wanted == null || delivery == null || delivery.transaction == null) {
                return wanted;
            }
            String name = describe(method);
            Object manager = ReflectionUtils.invokeMethod(MANAGER, advice, wanted, type);
            boolean joins = delivery.transaction.admit(name, (TransactionManager) manager, wanted);
            delivery.transaction.joining = joins;
            return !joins || wanted.getPropagationBehavior() == TransactionDefinition.PROPAGATION_NESTED
                    ? wanted : notingRollback(wanted, name, delivery);
        }
    }

    private static String describe(Method method) {
        return method.getDeclaringClass().getSimpleName() + "." + method.getName();
    }

    /** Surrounds a joining service with {@link ReplicaReads}, directly inside its transaction advice. */
    private enum Boundary implements MethodInterceptor {
        INSTANCE;

        @Override
        public @Nullable Object invoke(MethodInvocation call) throws Throwable {
            ListenerTransaction transaction = currentTransaction();
            if (transaction == null || !transaction.joining) {
                return call.proceed();
            }
            transaction.joining = false;
            return transaction.replicaReads.run(describe(call.getMethod()), call);
        }
    }

    private static @Nullable ListenerTransaction currentTransaction() {
        Delivery delivery = Delivery.CURRENT.get();
        return delivery == null ? null : delivery.transaction;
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
            ListenerTransaction transaction = currentTransaction();
            if (wanted != null && transaction != null) {
                transaction.admit(name, manager, wanted);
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
