package io.kvonce.spring;

import java.util.concurrent.ThreadLocalRandom;

/**
 * Tells the next delivery of a message from its other copies, which have the same key.
 *
 * @param text what a {@link FollowUpMark} stores
 * @param redelivered whether the message may have been delivered before, at another position
 */
record Position(String text, boolean redelivered) {
    static Position inKafka(String topic, int partition, long offset) {
        return new Position("kafka:" + topic + ":" + partition + ":" + offset, false);
    }

    /** A queue has no offsets, so a random number identifies the attempts at one delivery. */
    static Position inRabbit(String queue, boolean redelivered) {
        String number = Long.toHexString(ThreadLocalRandom.current().nextLong());
        return new Position("rabbitmq:" + queue + ":" + number, redelivered);
    }

    /** Whether this delivery replaces the one that stored a mark. Otherwise, that one may still be running. */
    boolean replaces(String marked) {
        return redelivered || text.equals(marked);
    }
}
