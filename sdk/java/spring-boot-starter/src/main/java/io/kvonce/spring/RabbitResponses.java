package io.kvonce.spring;

import com.rabbitmq.client.Channel;
import com.rabbitmq.client.ConfirmListener;
import com.rabbitmq.client.ShutdownListener;
import com.rabbitmq.client.ShutdownSignalException;
import java.io.IOException;
import java.time.Duration;
import java.util.Collection;
import java.util.NavigableMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.springframework.util.function.ThrowingConsumer;

/** Passes the publisher confirms of one channel to the sends that wait for them. */
final class RabbitResponses implements ConfirmListener, ShutdownListener {
    private static final String BROKER = "RabbitMQ";
    /** RabbitMQ's client never gives up on a message. This is the default of Kafka's. */
    private static final Duration TIMEOUT = Duration.ofMinutes(2);

    final Channel channel;
    private final NavigableMap<Long, CompletableFuture<Void>> waiting = new ConcurrentSkipListMap<>();
    private volatile boolean confirmedAny;

    RabbitResponses(Channel channel) {
        this.channel = channel;
        channel.addConfirmListener(this);
        channel.addShutdownListener(this);
    }

    /** Makes the response to the channel's next message complete a future of {@link Sends}. */
    void expect(CompletableFuture<Void> response) {
        long number = channel.getNextPublishSeqNo();
        waiting.put(number, response);
        response.copy().orTimeout(TIMEOUT.toMillis(), TimeUnit.MILLISECONDS).whenComplete((nothing, error) -> {
            waiting.remove(number);
            if (error instanceof TimeoutException) {
                response.completeExceptionally(Sends.outage(BROKER, error));
                CompletableFuture.runAsync(this::discardIfOutOfStep);
            }
        });
    }

    /**
     * After a publish that has thrown an exception, the client's numbers can stay ahead of the broker's.
     * A silent channel is kept, because a broker with an alarm would not open another.
     */
    private void discardIfOutOfStep() {
        if (confirmedAny) {
            ThrowingConsumer.<Channel>of(Channel::abort).accept(channel);
        }
    }

    /** Returns a future that completes when no message so far waits any longer. */
    CompletableFuture<Void> finished() {
        return CompletableFuture.allOf(waiting.values().toArray(CompletableFuture<?>[]::new))
                .exceptionally(error -> null);
    }

    /** Stops listening after the last response, because the channel can outlive its sender in Spring's cache. */
    void detach() {
        finished().thenRun(() -> {
            channel.removeConfirmListener(this);
            channel.removeShutdownListener(this);
        });
    }

    @Override
    public void handleAck(long number, boolean multiple) {
        confirmedAny = true;
        covered(number, multiple).forEach(response -> response.complete(null));
    }

    /** A queue is full, or has lost its node. */
    @Override
    public void handleNack(long number, boolean multiple) {
        RuntimeException failure = Sends.outage(BROKER, new IOException("a queue could not store the message"));
        covered(number, multiple).forEach(response -> response.completeExceptionally(failure));
    }

    private Collection<CompletableFuture<Void>> covered(long number, boolean multiple) {
        long first = multiple ? 0 : number;
        return waiting.subMap(first, true, number, true).values();
    }

    /** The broker closes only the channel if it rejects a message, as for a missing exchange. */
    @Override
    public void shutdownCompleted(ShutdownSignalException cause) {
        boolean rejected = !cause.isHardError() && !cause.isInitiatedByApplication();
        RuntimeException failure = rejected ? Sends.rejection(BROKER, cause) : Sends.outage(BROKER, cause);
        waiting.values().forEach(response -> response.completeExceptionally(failure));
    }
}
