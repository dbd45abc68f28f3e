package io.kvonce.spring;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerInterceptor;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;

/**
 * Remembers the records that this thread has polled but not finished. After a failed commit or a
 * wakeup, Spring can drop a whole poll, and the next commit would skip its records. Some of those
 * paths bypass the error handler.
 */
final class KafkaPolls {
    private static final ThreadLocal<Map<TopicPartition, Range>> UNFINISHED = ThreadLocal.withInitial(HashMap::new);

    private record Range(long first, long last) {
    }

    private KafkaPolls() {
    }

    static void finish(ConsumerRecord<?, ?> record, Consumer<?, ?> consumer) {
        TopicPartition source = KafkaBackOff.partition(record);
        if (!UNFINISHED.get().containsKey(source) && consumer.assignment().contains(source)) {
            consumer.seek(source, record.offset() + 1); // With pauseImmediate, Spring had kept what was rewound.
        }
        UNFINISHED.get().computeIfPresent(source,
                (partition, range) -> record.offset() < range.last ? new Range(record.offset() + 1, range.last) : null);
    }

    /** Seeks each partition to its first unfinished record. Call it before the next poll. */
    static void rewind(Consumer<?, ?> consumer) {
        Map<TopicPartition, Range> unfinished = UNFINISHED.get();
        if (!unfinished.isEmpty()) {
            Set<TopicPartition> assigned = consumer.assignment();
            unfinished.keySet().retainAll(assigned);
            unfinished.forEach((partition, range) -> consumer.seek(partition, range.first));
        }
        UNFINISHED.remove();
    }

    /** Public only because Kafka creates it by name. It is the last interceptor, so it sees what a poll returns. */
    public static final class Interceptor implements ConsumerInterceptor<Object, Object> {
        /** Creates the interceptor. */
        public Interceptor() {
        }

        @Override
        public ConsumerRecords<Object, Object> onConsume(ConsumerRecords<Object, Object> records) {
            for (TopicPartition partition : records.partitions()) {
                List<ConsumerRecord<Object, Object>> polled = records.records(partition);
                if (!polled.isEmpty()) {
                    UNFINISHED.get().put(partition,
                            new Range(polled.get(0).offset(), polled.get(polled.size() - 1).offset()));
                }
            }
            return records;
        }

        @Override
        public void onCommit(Map<TopicPartition, OffsetAndMetadata> offsets) {
        }

        @Override
        public void configure(Map<String, ?> config) {
        }

        @Override
        public void close() {
        }
    }
}
