package io.kvonce.spring;

import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Replays dead letters. The starter provides a bean of this type. */
public final class DeadLetters {
    private static final Logger LOG = LoggerFactory.getLogger(DeadLetters.class);

    private final Listeners listeners;

    DeadLetters(Listeners listeners) {
        this.listeners = listeners;
    }

    /**
     * Gives each dead letter of a consumer one attempt, and waits for the end. Nothing is
     * republished, so other consumers see nothing. It is safe to repeat a replay, and to run it
     * while the listener is running. A letter that is not applied stays where it is. RabbitMQ's
     * applied and duplicate letters are deleted. The outcomes are:
     *
     * <ul>
     *   <li>{@code applied}, {@code duplicate}: the message has taken effect, once.
     *   <li>{@code stale}, {@code filtered}: a newer message or a filter has made it needless.
     *   <li>{@code failed}, {@code conflict}, {@code dead}, {@code uncertain}: it still cannot be
     *       applied, and the log gives the reason.
     *   <li>{@code follow_up_failed}: it was applied, but its work after the commit may be missing.
     *   <li>{@code not_deduplicated}: it belongs to a default handler without {@link Once}, which a
     *       replay does not run. Publish it again.
     *   <li>{@code too_old}: its key may have expired. Publish it again only if it was not applied.
     *   <li>{@code other_consumer}, {@code unlabeled}: its headers do not name this listener, for
     *       example because the broker moved it.
     * </ul>
     *
     * @param consumer the name in {@link Once#consumer}
     * @return the number of letters by outcome, such as {@code applied} or {@code too_old}
     * @throws IllegalArgumentException if no method has this consumer
     * @throws IllegalStateException if the store or the broker is unavailable
     */
    public Map<String, Long> replay(String consumer) {
        OnceListener listener = listeners.named(consumer);
        if (TransactionSynchronizationManager.isActualTransactionActive()) {
            throw new IllegalStateException("a transaction is already open, and its locks could block the replay");
        }
        // The caller's thread may have resources bound to it. With open-in-view, all letters would
        // share one EntityManager, and overwrite newer rows with its cached entities.
        FutureTask<Map<String, Long>> task = new FutureTask<>(() -> run(listener));
        new Thread(null, task, "kvonce-replay", 0, false).start();
        try {
            return task.get();
        } catch (InterruptedException e) {
            task.cancel(true);
            Thread.currentThread().interrupt();
            throw new IllegalStateException("the replay for consumer " + consumer + " was interrupted", e);
        } catch (ExecutionException e) {
            throw new IllegalStateException(e.getCause().getMessage(), e.getCause());
        }
    }

    private static Map<String, Long> run(OnceListener listener) {
        String consumer = listener.consumer;
        Map<String, Long> counts = new TreeMap<>();
        try {
            for (Binding binding : listener.bindings) {
                binding.replay(listener, outcome -> counts.merge(outcome, 1L, Long::sum));
            }
        } catch (Exception e) {
            throw new IllegalStateException("the replay for consumer " + consumer + " ended early, after " + counts
                    + "; repeat it when this is fixed: " + e.getMessage(), e);
        }
        LOG.info("Replayed the dead letters of consumer {}: {}", consumer, counts);
        return counts;
    }
}
