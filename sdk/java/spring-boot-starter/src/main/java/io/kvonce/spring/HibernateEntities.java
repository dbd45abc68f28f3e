package io.kvonce.spring;

import io.kvonce.spring.ServiceCalls.Changes;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.stream.IntStream;
import java.util.stream.Stream;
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
record HibernateEntities(SessionImplementor session, TransactionStatus transaction, Map<EntityKey, List<Copy>> copies)
        implements ServiceCalls.Entities {
    /** An entity, and the attributes that it had when it was last managed. */
    record Copy(Object entity, @Nullable Object[] state) {
    }

    static ServiceCalls.@Nullable Entities of(TransactionManager manager, TransactionStatus transaction) {
        return manager instanceof JpaTransactionManager jpa
                && TransactionSynchronizationManager.getResource(Objects.requireNonNull(jpa.getEntityManagerFactory()))
                        instanceof EntityManagerHolder holder
                && holder.getEntityManager().getDelegate() instanceof SessionImplementor session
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
        recordCopies();
        session.clear();
    }

    private void recordCopies() {
        for (var entry : session.getPersistenceContext().reentrantSafeEntityEntries()) {
            EntityKey row = entry.getValue().getEntityKey();
            Copy copy = new Copy(entry.getKey(), state(row, entry.getKey()));
            copies.computeIfAbsent(row, key -> new ArrayList<>()).add(copy);
        }
    }

    @Override
    public Changes detachedChanges(boolean shared) {
        if (copies.isEmpty() || transaction.isRollbackOnly()) {
            return Changes.SAVED;
        }
        recordCopies();
        return copies.keySet().stream()
                .flatMap(row -> IntStream.range(0, copies.get(row).size()).mapToObj(i -> changes(row, i, shared)))
                .max(Comparator.naturalOrder()).orElseThrow();
    }

    /** Saving a detached entity, even through a cascade, gives its attributes to a later copy. */
    private Changes changes(EntityKey row, int index, boolean shared) {
        List<Copy> all = copies.get(row);
        @Nullable Object[] before = all.get(index).state;
        @Nullable Object[] after = state(row, all.get(index).entity);
        List<Integer> changed = differences(before, after).toList();
        if (changed.isEmpty()) {
            return Changes.SAVED;
        }
        boolean stale = false; // Saving a stale entity overwrites the changes of a service.
        for (Copy later : all.subList(index + 1, all.size())) {
            if (differences(after, later.state).noneMatch(changed::contains)) {
                return stale ? Changes.UNKNOWN : Changes.SAVED;
            }
            stale |= differences(before, later.state).anyMatch(i -> PlainValues.isPlain(later.state[i]));
        }
        if (shared && index + 1 < all.size()) {
            return Changes.UNKNOWN; // A service may have saved it, and then changed it again.
        }
        // SQL or another transaction can store a change without the session.
        @Nullable Object[] stored = row.getPersister().getDatabaseSnapshot(row.getIdentifier(), session);
        @Nullable Object[] last = all.get(all.size() - 1).state;
        return stored != null && differences(last, stored).noneMatch(changed::contains)
                && changed.stream().anyMatch(i -> PlainValues.isPlain(after[i])) ? Changes.LOST : Changes.UNKNOWN;
    }

    /** Compares only plain values by content, because an entity's {@code equals} can load it. */
    private static Stream<Integer> differences(@Nullable Object[] a, @Nullable Object[] b) {
        return IntStream.range(0, a.length).boxed()
                .filter(i -> a[i] != b[i] && !(PlainValues.isPlain(a[i]) && Objects.deepEquals(a[i], b[i])));
    }

    /** Returns the persistent attributes, without loading anything. All unchanged collections are equal. */
    private static @Nullable Object[] state(EntityKey row, Object entity) {
        return Stream.of(row.getPersister().getValues(entity))
                .map(value -> value instanceof PersistentCollection<?> items && !items.isDirty() ? "" : value)
                .toArray();
    }
}
