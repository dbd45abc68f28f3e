package io.kvonce.spring;

import com.rabbitmq.client.Channel;
import java.io.IOException;
import java.lang.reflect.Method;
import java.util.Map;
import java.util.Objects;
import java.util.Queue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.BiPredicate;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.amqp.rabbit.connection.ChannelProxy;
import org.springframework.amqp.rabbit.listener.BlockingQueueConsumer;
import org.springframework.amqp.rabbit.listener.ConsumeOkEvent;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.amqp.rabbit.support.Delivery;
import org.springframework.context.ApplicationEventPublisher;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Keeps a quorum queue from deleting messages at its delivery limit, which no client can read. The
 * broker counts every prefetched message that a channel returns, even if no listener has seen it.
 */
final class RabbitRedeliveries {
    private static final Logger LOG = LoggerFactory.getLogger(RabbitRedeliveries.class);
    // Spring has no hook for a message's arrival, so this reads the consumer's buffer.
    private static final String OWNER = "this$0";
    private static final String PREFETCHED = "queue";
    private static final Method CANCEL = Internals.method(BlockingQueueConsumer.class, "basicCancel", boolean.class);
    /** The deliveries between the default of the limit and that of the broker. */
    private static final int MARGIN = 5;

    private final OnceMethod method;
    private final int configured;
    private final Map<BlockingQueueConsumer, Subscription> subscriptions = new ConcurrentHashMap<>();
    private final Lock cancelling = new ReentrantLock();

    private record Subscription(Channel channel, Queue<Delivery> prefetched, AtomicBoolean cancelled) {
    }

    RabbitRedeliveries(OnceMethod method, SimpleMessageListenerContainer container, int configured) {
        this.method = method;
        this.configured = configured;
        Internals.requireField(ClassUtils.resolveClassName(BlockingQueueConsumer.class.getName() + "$InternalConsumer",
                BlockingQueueConsumer.class.getClassLoader()), OWNER);
        Internals.requireField(BlockingQueueConsumer.class, PREFETCHED);
        ApplicationEventPublisher events = Internals.call(container, "getApplicationEventPublisher");
        container.setApplicationEventPublisher(event -> {
            if (event instanceof ConsumeOkEvent ok) {
                add(Objects.requireNonNull(Internals.field(ok.getSource(), OWNER)));
            }
            if (events != null) {
                events.publishEvent(event);
            }
        });
    }

    private void add(BlockingQueueConsumer consumer) {
        subscriptions.values().removeIf(each -> !each.channel.isOpen() || each.cancelled.get());
        if (consumer.getChannel() instanceof ChannelProxy proxy && proxy.getTargetChannel() == null) {
            return; // The consumer's channel has already closed.
        }
        subscriptions.put(consumer, new Subscription(RabbitDeadLetters.unwrap(consumer.getChannel()),
                Objects.requireNonNull(Internals.field(consumer, PREFETCHED)), new AtomicBoolean()));
        if (subscriptions.size() > MARGIN && configured >= 0) {
            method.warnOnce("a crash can count a delivery for each of its consumers, so on a quorum queue, the starter "
                    + "dead-letters waiting messages after fewer redeliveries, and may still be too late",
                    "remove the queue's delivery limit, and set kvonce.rabbitmq.max-redeliveries=-1");
        }
    }

    boolean isSubscribed() {
        return subscriptions.values().stream().anyMatch(subscription -> subscription.channel.isOpen());
    }

    /**
     * After a crash, the broker can pass a message to each of the dead connection's consumers in turn.
     * Only messages that wait need room for that, because the others are finished soon.
     */
    private int limit(boolean waiting) {
        int excess = waiting ? Math.max(0, subscriptions.size() - MARGIN) : 0;
        return Math.min(configured, Math.max(configured - excess, MARGIN));
    }

    /** Returns why a message must be dead-lettered, or null if it is within the limit. */
    @Nullable Failure check(boolean redelivered, @Nullable Map<String, ?> headers, boolean waiting) {
        int limit = limit(waiting);
        // On a first delivery, the header can only be left over from another queue.
        if (limit >= 0 && redelivered && headers != null && headers.get("x-delivery-count") instanceof Number count
                && count.longValue() > limit) {
            return new Failure(Failure.Kind.REJECT, "REDELIVERED", "redelivered " + count + " times (the limit is "
                    + limit + "; see kvonce.rabbitmq.max-redeliveries); replay it to retry", null);
        }
        return null;
    }

    /**
     * Dead-letters the messages over the limit that wait behind the current one. Call it on the
     * channel's consumer thread. It ends when a letter cannot be written.
     */
    void screen(Channel channel, boolean waiting, BiPredicate<Delivery, Failure> deadLetter) throws IOException {
        Subscription own =
                subscriptions.values().stream().filter(each -> each.channel == channel).findAny().orElse(null);
        if (own == null) {
            return;
        }
        for (Delivery next : own.prefetched) {
            Failure reason = check(next.getEnvelope().isRedeliver(), next.getProperties().getHeaders(), waiting);
            if (reason != null) {
                if (!channel.isOpen() || !deadLetter.test(next, reason)) {
                    return;
                }
                own.prefetched.remove(next);
                channel.basicAck(next.getEnvelope().getDeliveryTag(), false);
            }
        }
    }

    /**
     * Must precede the closing of a channel in a stop. The broker would otherwise pass its messages to
     * each of the container's other consumers in turn, and count a delivery every time.
     */
    void cancelOthers(Channel channel) {
        cancelling.lock();
        try {
            subscriptions.forEach((consumer, other) -> {
                if (other.channel != channel && other.channel.isOpen() && !other.cancelled.getAndSet(true)) {
                    cancel(consumer);
                }
            });
        } finally {
            cancelling.unlock();
        }
    }

    /** Closes a channel. No other one closes meanwhile, because this one could still be given its messages. */
    void abort(Channel channel) throws IOException {
        cancelling.lock();
        try {
            channel.abort();
        } finally {
            cancelling.unlock();
        }
    }

    /** If the channel were cancelled directly, the container would wait for this consumer until its timeout. */
    private static void cancel(BlockingQueueConsumer consumer) {
        try {
            ReflectionUtils.invokeMethod(CANCEL, consumer, true);
        } catch (RuntimeException e) {
            LOG.debug("A consumer has already ended", e);
        }
    }
}
