package io.kvonce.spring;

import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/**
 * The messages whose transaction has given up waiting for its sends. Such a send stays in its
 * producer and can still arrive, so each attempt in an outage would add another copy.
 */
final class OverdueSends {
    private final Set<MessageId> messages = ConcurrentHashMap.newKeySet();

    /** Tenants can share an ID, which only delays a message during an outage. */
    record MessageId(String consumer, String key) { }

    /** Postpones these messages until the sends have finished. */
    void add(List<MessageId> senders, Sends sends) {
        messages.addAll(senders);
        sends.finished().thenRun(() -> senders.forEach(messages::remove));
    }

    void requireNone(MessageId message) {
        if (messages.contains(message)) {
            throw new RetryLater("the broker has not yet confirmed a send of the previous attempt");
        }
    }
}
