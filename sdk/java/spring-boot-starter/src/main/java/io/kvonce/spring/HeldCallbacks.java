package io.kvonce.spring;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.function.Supplier;

/**
 * The callbacks of one producer that wait for their transaction. A held callback delays only the
 * later ones of the same sending thread, which keeps a transaction's callbacks in order.
 *
 * <p>Only the producer's callback thread may call these methods.
 */
final class HeldCallbacks {
    /** The hold of a callback that may run now. */
    static final CompletableFuture<Void> NO_HOLD = CompletableFuture.completedFuture(null);

    private final Executor callbackThread;
    private final Map<Thread, Queue<Pending>> bySender = new HashMap<>();

    /** A callback may run when its hold is done. The end of one hold can reveal another. */
    record Pending(Supplier<CompletableFuture<?>> hold, Runnable callback) { }

    HeldCallbacks(Executor callbackThread) {
        this.callbackThread = callbackThread;
    }

    /** Runs a callback now, unless it or an earlier one of its sender is held. */
    void runOrHold(Thread sender, Pending pending) {
        Queue<Pending> queue = bySender.computeIfAbsent(sender, unused -> new ArrayDeque<>());
        queue.add(pending);
        if (queue.size() == 1) {
            runUntilHeld(sender);
        }
    }

    private void runUntilHeld(Thread sender) {
        Queue<Pending> queue = bySender.get(sender);
        while (!queue.isEmpty()) {
            CompletableFuture<?> hold = queue.element().hold.get();
            if (!hold.isDone()) {
                hold.thenRunAsync(() -> runUntilHeld(sender), callbackThread);
                return;
            }
            queue.remove().callback.run();
        }
        bySender.remove(sender);
    }

    /** Returns a future that completes when the callbacks that are held now have run. */
    CompletableFuture<Void> finished() {
        List<CompletableFuture<Void>> ends = new ArrayList<>();
        for (Queue<Pending> queue : bySender.values()) {
            CompletableFuture<Void> end = new CompletableFuture<>();
            queue.add(new Pending(() -> NO_HOLD, () -> end.complete(null)));
            ends.add(end);
        }
        return CompletableFuture.allOf(ends.toArray(CompletableFuture<?>[]::new));
    }
}
