package io.kvonce.spring;

import com.zaxxer.hikari.HikariDataSource;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.util.ClassUtils;

/**
 * Keeps the listeners' transactions from taking the last connection of a HikariCP pool. If they
 * held all connections, those that need a second one, as for {@code REQUIRES_NEW}, would wait for
 * each other.
 */
final class PoolSlots {
    private static final boolean HAS_HIKARI =
            ClassUtils.isPresent("com.zaxxer.hikari.HikariDataSource", PoolSlots.class.getClassLoader());

    private final Map<Pool, Semaphore> freeSlots = new ConcurrentHashMap<>();

    /** A pool can be resized while it runs, and then gets new slots. */
    private record Pool(DataSource source, int size) { }

    /** One transaction's share of a pool. */
    static final class Slot {
        private @Nullable Semaphore origin;

        private Slot(@Nullable Semaphore origin) {
            this.origin = origin;
        }

        private static Slot unlimited() {
            return new Slot(null);
        }

        /** Only the first call has an effect. */
        void release() {
            if (origin != null) {
                origin.release();
                origin = null;
            }
        }
    }

    /** Throws a {@link Failure} if no slot becomes free within the pool's connection timeout. */
    Slot acquire(DataSource source) {
        HikariDataSource pool = HAS_HIKARI ? Database.unwrap(source, HikariDataSource.class) : null;
        if (pool == null) {
            return Slot.unlimited();
        }
        int size = pool.getMaximumPoolSize();
        if (size < 2) {
            return Slot.unlimited();
        }
        Semaphore slots = freeSlots.computeIfAbsent(new Pool(pool, size), unused -> new Semaphore(size - 1, true));
        if (!tryAcquire(slots, pool.getConnectionTimeout())) {
            throw Failure.waiting("other listeners hold or await all but one of the " + size + " connections of "
                    + pool.getPoolName() + "; if the database is healthy, raise its maximum-pool-size", null);
        }
        return new Slot(slots);
    }

    private static boolean tryAcquire(Semaphore slots, long timeoutMillis) {
        try {
            return slots.tryAcquire(timeoutMillis, TimeUnit.MILLISECONDS);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw Failure.waiting("the wait for a connection was interrupted", e);
        }
    }
}
