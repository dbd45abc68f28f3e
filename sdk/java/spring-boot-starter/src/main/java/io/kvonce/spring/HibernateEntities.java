package io.kvonce.spring;

import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.BooleanSupplier;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.hibernate.Session;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.SessionImplementor;
import org.jspecify.annotations.Nullable;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ReflectionUtils;

/** A transaction's Hibernate session. Only this class needs the optional JPA libraries. */
record HibernateEntities(Session session, TransactionStatus transaction) implements ServiceCalls.Entities {
    static ServiceCalls.@Nullable Entities of(TransactionManager manager, TransactionStatus transaction) {
        return manager instanceof JpaTransactionManager jpa
                && TransactionSynchronizationManager.getResource(Objects.requireNonNull(jpa.getEntityManagerFactory()))
                        instanceof EntityManagerHolder holder
                && holder.getEntityManager().getDelegate() instanceof Session session
                ? new HibernateEntities(session, transaction) : null;
    }

    @Override
    public int count() {
        return session.getStatistics().getEntityCount();
    }

    /** Spring translates the exceptions, as it does at a commit. */
    @Override
    public void flush() {
        if (!transaction.isRollbackOnly()) {
            transaction.flush();
        }
    }

    @Override
    public boolean isDirty() {
        return session.isDirty();
    }

    @Override
    public BooleanSupplier clear() {
        List<Object> detached = Stream.of(((SessionImplementor) session).getPersistenceContext()
                .reentrantSafeEntityEntries()).map(Map.Entry::getKey).toList();
        session.clear();
        List<@Nullable Object> before = state(detached);
        return () -> {
            List<@Nullable Object> after = state(detached);
            return IntStream.range(0, before.size()).anyMatch(i -> before.get(i) != after.get(i)
                    && !(PlainValues.isPlain(before.get(i)) && Objects.equals(before.get(i), after.get(i))));
        };
    }

    /** Returns the entities' fields, without loading anything. */
    private static List<@Nullable Object> state(List<Object> entities) {
        List<@Nullable Object> values = new ArrayList<>();
        for (Object entity : entities) {
            ReflectionUtils.doWithFields(entity.getClass(), field -> {
                Object value = field.get(entity);
                values.add(value instanceof PersistentCollection<?> collection ? collection.isDirty() : value);
            }, field -> !Modifier.isStatic(field.getModifiers()) && field.trySetAccessible());
        }
        return values;
    }
}
