package io.kvonce.spring;

import com.rabbitmq.client.Channel;
import java.time.Duration;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.util.function.ThrowingConsumer;

/**
 * Warns of a connection that confirms nothing, as on a node that is cut off from its cluster. The
 * application owns the connection, so the starter must not replace it.
 */
final class RabbitSilence {
    private static final Logger LOG = LoggerFactory.getLogger(RabbitSilence.class);
    private static final long MAX_SILENCE_NANOS = Duration.ofSeconds(10).toNanos();
    private static final long WARNING_INTERVAL_NANOS = Duration.ofMinutes(1).toNanos();

    private final LongSupplier clock;
    private final ReentrantLock lock = new ReentrantLock();
    private boolean failing;
    private long silentSince;
    private long nextWarning;

    RabbitSilence(LongSupplier nanoTime) {
        clock = nanoTime;
        silentSince = nanoTime.getAsLong();
        nextWarning = silentSince;
    }

    /** Calls {@link RabbitConfirm#await}, and records the result. */
    RabbitConfirm await(Channel channel, long timeoutMillis, ThrowingConsumer<Channel> publish) throws Exception {
        long started = clock.getAsLong();
        RabbitConfirm confirm = null;
        try {
            confirm = RabbitConfirm.await(channel, timeoutMillis, publish);
            return confirm;
        } finally {
            record(confirm, channel, started);
        }
    }

    private void record(@Nullable RabbitConfirm confirm, Channel channel, long started) {
        lock.lock();
        try {
            if (confirm == RabbitConfirm.STORED) {
                failing = false;
                silentSince = clock.getAsLong();
            } else if (confirm != RabbitConfirm.RETURNED && channel.isOpen()) {
                failed(channel, started);
            }
        } finally {
            lock.unlock();
        }
    }

    private void failed(Channel channel, long started) {
        if (!failing && started - silentSince > 0) {
            silentSince = started;
        }
        failing = true;
        long now = clock.getAsLong();
        if (now - silentSince >= MAX_SILENCE_NANOS && now - nextWarning >= 0) {
            nextWarning = now + WARNING_INTERVAL_NANOS;
            LOG.warn("RabbitMQ has confirmed nothing for {} s on {}. Unless it has an alarm, or the queue is full or "
                    + "unavailable, that node may be cut off from its cluster. The starter does not close the "
                    + "application's connections; stop that node, so that Spring connects to another one in "
                    + "spring.rabbitmq.addresses", Duration.ofNanos(now - silentSince).toSeconds(),
                    channel.getConnection());
        }
    }
}
