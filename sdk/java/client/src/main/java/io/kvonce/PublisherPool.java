package io.kvonce;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.FutureTask;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/** Calls a relay's publisher on other threads, and limits the time of each attempt. */
final class PublisherPool {
    private static final int MAX_HUNG_THREADS = 500;
    // An interrupted publisher has this long to throw its own, more specific exception, or to give up.
    private static final long ABANDON_MILLIS = 1000;
    private static final Row.Failure ABANDONED =
            new Row.Failure("the publisher did not return; it must end when it is interrupted", false);

    private final SqlOutbox.Publisher publisher;
    private final Duration timeout;
    private final ExecutorService threads;

    PublisherPool(SqlOutbox.Publisher publisher, RelayOptions options) {
        this.publisher = publisher;
        timeout = options.publishTimeout();
        // A thread starts the next attempt before it is free itself, so a slot can need two. While too
        // many threads hang, new attempts are discarded, and fail by their timeout.
        threads = new ThreadPoolExecutor(0, 2 * options.concurrency() + MAX_HUNG_THREADS, 1, TimeUnit.MINUTES,
                new SynchronousQueue<>(), Cluster::daemon, new ThreadPoolExecutor.DiscardPolicy());
    }

    /** Reports the result exactly once, and on another thread. It is null for a confirmation. */
    void start(Row row, Consumer<Row.@Nullable Failure> report) {
        CompletableFuture<Row.@Nullable Failure> result = new CompletableFuture<>();
        FutureTask<Boolean> attempt = new FutureTask<>(() -> result.complete(publish(row)));
        CompletableFuture<Row.@Nullable Failure> inTime = result.copy();
        inTime.whenComplete((failure, overdue) -> {
            if (overdue == null) {
                report.accept(failure);
            } else {
                attempt.cancel(true);
                result.completeOnTimeout(ABANDONED, ABANDON_MILLIS, TimeUnit.MILLISECONDS)
                        .thenApply(this::timedOut).thenAccept(report);
            }
        });
        inTime.orTimeout(timeout.toNanos(), TimeUnit.NANOSECONDS);
        threads.execute(attempt);
    }

    private Row.@Nullable Failure publish(Row row) {
        long start = Verdict.tick();
        Duration age = Duration.ofMillis(Durations.now() - row.addedAt);
        OutboxAttempt.CURRENT.set(new OutboxAttempt(row.failures + 1, age));
        try {
            publisher.publish(new Event(row.key, row.topic, row.orderKey, Json.parse(row.headers).strings(), row.body));
            return null;
        } catch (Throwable e) {
            return new Row.Failure(e.toString(), e instanceof GiveUp verdict && verdict.belongsTo(start));
        }
    }

    /** An overdue attempt fails even if the publisher returns, because it may have swallowed the interrupt. */
    private Row.Failure timedOut(Row.@Nullable Failure late) {
        String text = "no confirmation within " + timeout.toMillis() + " ms; check that the destination is "
                + "reachable, and that it has a stream or queue for this topic";
        return late == null ? new Row.Failure(text, false) : new Row.Failure(text + ": " + late.text(), late.parked());
    }

    void close() {
        threads.shutdownNow();
    }
}
