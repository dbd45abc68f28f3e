package io.kvonce.spring;

import io.kvonce.spring.ServiceCalls.Changes;
import java.math.BigDecimal;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.hibernate.Session;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.EntityKey;
import org.hibernate.engine.spi.SessionImplementor;
import org.jspecify.annotations.Nullable;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * A transaction's Hibernate session. Only this class needs the optional JPA libraries.
 *
 * @param copies the objects that have represented each row, oldest first
 */
record HibernateEntities(Session session, TransactionStatus transaction, Map<EntityKey, List<Copy>> copies)
        implements ServiceCalls.Entities {
    /** An entity, and the attributes that it had when it was last managed. */
    record Copy(Object entity, @Nullable Object[] state) {
    }

    static ServiceCalls.@Nullable Entities of(TransactionManager manager, TransactionStatus transaction) {
        return manager instanceof JpaTransactionManager jpa
                && TransactionSynchronizationManager.getResource(Objects.requireNonNull(jpa.getEntityManagerFactory()))
                        instanceof EntityManagerHolder holder
                && holder.getEntityManager().getDelegate() instanceof Session session
                ? new HibernateEntities(session, transaction, new HashMap<>()) : null;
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
    public void clear() {
        session.clear();
    }

    private SessionImplementor internals() {
        return (SessionImplementor) session;
    }

    @Override
    public void recordCopies() {
        for (var entry : internals().getPersistenceContext().reentrantSafeEntityEntries()) {
            EntityKey row = entry.getValue().getEntityKey();
            Copy copy = new Copy(entry.getKey(), state(row, entry.getKey()));
            copies.computeIfAbsent(row, key -> new ArrayList<>()).add(copy);
        }
    }

    @Override
    public Changes detachedChanges(boolean shared) {
        if (copies.isEmpty() || transaction.isRollbackOnly()) {
            return Changes.NONE;
        }
        return copies.keySet().stream()
                .flatMap(row -> IntStream.range(0, copies.get(row).size()).mapToObj(i -> changes(row, i, shared)))
                .max(Comparator.naturalOrder()).orElseThrow();
    }

    /** A change is lost only if the database and all later copies still have the old value. */
    private Changes changes(EntityKey row, int index, boolean shared) {
        Copy copy = copies.get(row).get(index);
        @Nullable Object[] now = state(row, copy.entity);
        int[] changed = IntStream.range(0, now.length).filter(i -> !same(copy.state[i], now[i])).toArray();
        if (changed.length == 0) {
            return Changes.NONE;
        }
        List<Copy> later = new ArrayList<>(copies.get(row).subList(index + 1, copies.get(row).size()));
        Object managed = internals().getPersistenceContext().getEntity(row);
        if (managed != null) {
            later.add(new Copy(managed, state(row, managed)));
        }
        if (shared && !later.isEmpty()) {
            return Changes.UNKNOWN; // A service may have saved it, and then changed it back.
        }
        // SQL or another transaction can store a change without the session.
        @Nullable Object[] stored = row.getPersister().getDatabaseSnapshot(row.getIdentifier(), internals());
        boolean lost = stored != null && IntStream.of(changed).anyMatch(i -> PlainValues.isPlain(now[i])
                && same(copy.state[i], stored[i]) && later.stream().allMatch(c -> same(copy.state[i], c.state[i])));
        return lost ? Changes.LOST : Changes.UNKNOWN;
    }

    /** Compares only plain values by content, because an entity's {@code equals} can load it. */
    private static boolean same(@Nullable Object a, @Nullable Object b) {
        if (a instanceof BigDecimal x && b instanceof BigDecimal y) {
            return x.compareTo(y) == 0; // A column has its own scale.
        }
        return a == b || PlainValues.isPlain(a) && Objects.deepEquals(a, b);
    }

    /** Returns the persistent attributes, without loading anything. All unchanged collections are equal. */
    private static @Nullable Object[] state(EntityKey row, Object entity) {
        return Stream.of(row.getPersister().getValues(entity))
                .map(value -> value instanceof PersistentCollection<?> items && !items.isDirty() ? "" : value)
                .toArray();
    }
}
