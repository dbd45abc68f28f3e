package io.kvonce.spring;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReentrantLock;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.Uuid;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Warns of a topic that was deleted and created again, because Kafka's classic consumer continues
 * at its old offsets. The lookups run in the background, so that a hung broker delays no record.
 */
final class KafkaTopicIds implements AutoCloseable {
    private static final Logger LOG = LoggerFactory.getLogger(KafkaTopicIds.class);
    private static final int INTERVAL_SECONDS = 5;

    private final OnceListener listener;
    private final Map<String, Object> connection;
    private final Map<String, Uuid> ids = new ConcurrentHashMap<>();
    private final Set<String> scheduled = ConcurrentHashMap.newKeySet();
    private final ReentrantLock lock = new ReentrantLock();
    private @Nullable Admin admin;

    KafkaTopicIds(OnceListener listener, Map<String, Object> connection) {
        this.listener = listener;
        this.connection = new HashMap<>(connection);
        // Even an idle client reconnects throughout an outage, and logs each attempt.
        this.connection.putAll(Map.of("client.id", "kvonce-topic-ids-" + UUID.randomUUID(), "retry.backoff.ms", 2_000,
                "retry.backoff.max.ms", 10_000, "reconnect.backoff.ms", 2_000, "reconnect.backoff.max.ms", 10_000));
    }

    /** Ensures that a lookup follows the record that has just arrived. */
    void checkSoon(String topic) {
        if (!scheduled.add(topic)) {
            return;
        }
        try {
            Admin client = admin(); // This thread's class loader has the application's login classes.
            int delay = ids.putIfAbsent(topic, Uuid.ZERO_UUID) == null ? 0 : INTERVAL_SECONDS;
            CompletableFuture.delayedExecutor(delay, TimeUnit.SECONDS).execute(() -> lookUp(client, topic));
        } catch (RuntimeException e) {
            listener.method.warnOnce("it cannot read topic IDs: " + e, "stop it before you delete its topic");
        }
    }

    private Admin admin() {
        lock.lock();
        try {
            if (admin == null) {
                admin = Admin.create(connection);
            }
            return admin;
        } finally {
            lock.unlock();
        }
    }

    private void lookUp(Admin client, String topic) {
        scheduled.remove(topic);
        client.describeTopics(List.of(topic)).allTopicNames().toCompletionStage()
                .thenAccept(found -> found.values().forEach(description -> compare(topic, description.topicId())));
    }

    private void compare(String topic, Uuid id) {
        Uuid earlier = ids.put(topic, id);
        LOG.debug("The topic {} has the ID {}", topic, id);
        if (Uuid.ZERO_UUID.equals(id)) {
            listener.method.warnOnce("Kafka has no topic IDs", "stop the listener before you delete its topic");
        } else if (!Uuid.ZERO_UUID.equals(earlier) && !id.equals(earlier)) {
            listener.method.warnOnce("the topic " + topic + " was deleted and created again with the ID " + id
                    + ", so Kafka's consumer may have skipped its first records",
                    "stop the group, and reset its offsets for that topic to the earliest");
        }
    }

    @Override
    public void close() {
        lock.lock();
        try {
            if (admin != null) {
                admin.close(Duration.ZERO);
                admin = null;
            }
        } finally {
            lock.unlock();
        }
    }
}
