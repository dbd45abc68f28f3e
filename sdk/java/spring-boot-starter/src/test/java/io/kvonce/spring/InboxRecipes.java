package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.rabbitmq.client.Channel;
import java.io.IOException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.amqp.core.AcknowledgeMode;
import org.springframework.amqp.core.Declarables;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.QueueBuilder;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.rabbit.config.SimpleRabbitListenerContainerFactory;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.support.converter.SimpleMessageConverter;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.annotation.RetryableTopic;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.core.ProducerFactory;
import org.springframework.kafka.listener.BatchListenerFailedException;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.DeadLetterPublishingRecoverer;
import org.springframework.kafka.listener.DeadLetterPublishingRecoverer.HeaderNames.HeadersToAdd;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.kafka.listener.RecordInterceptor;
import org.springframework.kafka.support.Acknowledgment;
import org.springframework.stereotype.Component;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.util.backoff.FixedBackOff;

/**
 * The recipes of docs/sql/spring.md#use-the-inbox-bean, and the application's classes that they
 * assume. The factories ignore Boot's {@code listener.*} properties, so set options such as the
 * concurrency on the factory. A message is dead-lettered after {@code kvonce.retry.max-attempts}
 * attempts, {@code kvonce.retry.initial-delay} apart.
 */
final class InboxRecipes {
    private InboxRecipes() {
    }

    record Payment(String id, String text) {
        static Payment parse(byte[] body) {
            String text = new String(body, UTF_8);
            return new Payment(text.substring(0, text.indexOf(' ')), text);
        }
    }

    interface Accounts {
        void debit(Payment payment);
    }

    @Service
    static class Payments {
        private final Inbox inbox;
        private final Accounts accounts;

        Payments(Inbox inbox, Accounts accounts) {
            this.inbox = inbox;
            this.accounts = accounts;
        }

        @Transactional
        public void apply(byte[] body) {
            Payment payment = Payment.parse(body);
            inbox.once("debits", payment.id(), body, () -> accounts.debit(payment));
        }

        @Transactional
        public void applyAll(List<byte[]> bodies) {
            bodies.forEach(this::apply);
        }
    }

    /** Create the topic TOPIC-dlt, or a failed record blocks its consumer. */
    @Configuration
    static class KafkaSetup {
        private static final Logger LOG = LoggerFactory.getLogger(KafkaSetup.class);

        @Bean(defaultCandidate = false) // Boot's own template stays available.
        KafkaTemplate<byte[], byte[]> bytesTemplate(ProducerFactory<byte[], byte[]> producers) {
            return new KafkaTemplate<>(producers, Map.of("acks", "all",
                    "key.serializer", ByteArraySerializer.class, "value.serializer", ByteArraySerializer.class));
        }

        @Bean
        ConcurrentKafkaListenerContainerFactory<Object, Object> inboxContainers(ConsumerFactory<?, ?> consumers,
                @Qualifier("bytesTemplate") KafkaTemplate<byte[], byte[]> template, KvonceProperties kvonce,
                ObjectProvider<RecordInterceptor<Object, Object>> interceptors) {
            var deadLetters = new DeadLetterPublishingRecoverer(template);
            deadLetters.excludeHeader(HeadersToAdd.EX_STACKTRACE); // It could make a large record too large.
            var errors = new DefaultErrorHandler((record, error) -> {
                LOG.error("Cannot apply {}-{}@{}", record.topic(), record.partition(), record.offset(), error);
                if (Inbox.isOutage(error)) {
                    throw new RetryLater("an outage", error); // The attempts begin again.
                }
                deadLetters.accept(record, error);
            }, new FixedBackOff(kvonce.retry().initialDelay().toMillis(), kvonce.retry().maxAttempts() - 1));
            errors.setCommitRecovered(true);

            Map<String, Object> settings = new HashMap<>(consumers.getConfigurationProperties());
            settings.put("enable.auto.commit", false);
            settings.put("auto.offset.reset", "earliest");
            settings.put("isolation.level", "read_committed");
            settings.put("key.deserializer", ByteArrayDeserializer.class);
            settings.put("value.deserializer", ByteArrayDeserializer.class);
            var factory = new ConcurrentKafkaListenerContainerFactory<Object, Object>();
            factory.setConsumerFactory(new DefaultKafkaConsumerFactory<>(settings));
            interceptors.ifUnique(factory::setRecordInterceptor); // It may select a tenant. It now sees bytes.
            factory.getContainerProperties().setObservationEnabled(true);
            factory.getContainerProperties().setAckMode(ContainerProperties.AckMode.MANUAL_IMMEDIATE);
            // In a cooperative rebalance, a synchronous commit that fails can make Spring skip a whole poll.
            factory.getContainerProperties().setSyncCommits(false);
            factory.setCommonErrorHandler(errors);
            return factory;
        }
    }

    @Component
    record KafkaManualListener(Payments payments) {
        // Never add @Transactional here: the acknowledgment must follow the commit.
        @KafkaListener(topics = "${payments.topic}", groupId = "${payments.group}",
                containerFactory = "inboxContainers")
        void listen(ConsumerRecord<byte[], byte[]> record, Acknowledgment acknowledgment) {
            payments.apply(record.value());
            acknowledgment.acknowledge();
        }
    }

    @Component
    record KafkaBatchListener(Payments payments) {
        // Never add @Transactional here: the acknowledgment must follow the commit.
        @KafkaListener(topics = "${payments.topic}", groupId = "${payments.group}",
                containerFactory = "inboxContainers",
                batch = "true")
        void listen(List<ConsumerRecord<byte[], byte[]>> records, Acknowledgment acknowledgment) {
            try {
                payments.applyAll(records.stream().map(ConsumerRecord::value).toList());
            } catch (RuntimeException rolledBack) {
                records.forEach(this::applyAlone);
            }
            acknowledgment.acknowledge();
        }

        /** Call this in order: after its exception, Spring commits the earlier records' offsets. */
        private void applyAlone(ConsumerRecord<byte[], byte[]> record) {
            try {
                payments.apply(record.value());
            } catch (RuntimeException e) {
                throw new BatchListenerFailedException("cannot apply the payment", e, record);
            }
        }
    }

    @Component
    record RetryTopicListener(Payments payments, KvonceProperties kvonce) {
        private static final Logger LOG = LoggerFactory.getLogger(RetryTopicListener.class);

        // Never add @Transactional here: the acknowledgment must follow the commit.
        @RetryableTopic(attempts = "3", kafkaTemplate = "bytesTemplate")
        @KafkaListener(topics = "${payments.topic}", groupId = "${payments.group}",
                containerFactory = "inboxContainers")
        void listen(ConsumerRecord<byte[], byte[]> record, Acknowledgment acknowledgment) {
            try {
                payments.apply(record.value());
            } catch (RuntimeException e) {
                if (!Inbox.isOutage(e)) {
                    throw e;
                }
                LOG.warn("Waiting for an outage to end: {}", e.toString());
                acknowledgment.nack(kvonce.retry().initialDelay()); // This uses up no attempt.
                return;
            }
            acknowledgment.acknowledge();
        }
    }

    @Configuration
    static class RabbitSetup {
        /** For an existing queue, remove this bean, and apply its settings with a policy. */
        @Bean
        Declarables paymentQueues(@Value("${payments.queue}") String queue) {
            return new Declarables(QueueBuilder.durable(queue + ".dlq").build(), QueueBuilder.durable(queue).quorum()
                    .deadLetterExchange("").deadLetterRoutingKey(queue + ".dlq")
                    .withArgument("x-dead-letter-strategy", "at-least-once")
                    .overflow(QueueBuilder.Overflow.rejectPublish).build());
        }

        @Bean
        SimpleRabbitListenerContainerFactory messageContainers(ConnectionFactory connections) {
            var factory = new SimpleRabbitListenerContainerFactory();
            factory.setConnectionFactory(connections);
            factory.setAcknowledgeMode(AcknowledgeMode.MANUAL);
            factory.setMessageConverter(new SimpleMessageConverter() {
                @Override
                public Object fromMessage(Message message) {
                    return message.getBody(); // Nothing can fail before the listener.
                }
            });
            return factory;
        }

        @Bean
        SimpleRabbitListenerContainerFactory batchContainers(ConnectionFactory connections) {
            var factory = new SimpleRabbitListenerContainerFactory();
            factory.setConnectionFactory(connections);
            factory.setAcknowledgeMode(AcknowledgeMode.MANUAL);
            factory.setConsumerBatchEnabled(true);
            factory.setBatchSize(100);
            factory.setBatchReceiveTimeout(1000L);
            return factory;
        }
    }

    /** Retries in the process, because each requeue counts toward the queue's delivery limit. */
    @Component
    record RabbitPayments(Payments payments, KvonceProperties kvonce) {
        private static final Logger LOG = LoggerFactory.getLogger(RabbitPayments.class);

        void applyOrReject(Message message, Channel channel) throws IOException, InterruptedException {
            long tag = message.getMessageProperties().getDeliveryTag();
            int failures = 0;
            while (channel.isOpen()) { // Once it closes, the broker delivers the message again.
                try {
                    payments.apply(message.getBody());
                    channel.basicAck(tag, false);
                    return;
                } catch (RuntimeException e) {
                    LOG.warn("Cannot apply a payment", e);
                    if (!Inbox.isOutage(e) && ++failures >= kvonce.retry().maxAttempts()) {
                        channel.basicReject(tag, false);
                        return;
                    }
                }
                Thread.sleep(kvonce.retry().initialDelay().toMillis());
            }
        }
    }

    @Component
    record RabbitManualListener(RabbitPayments rabbit) {
        // Never add @Transactional here: the acknowledgment must follow the commit.
        @RabbitListener(queues = "${payments.queue}", containerFactory = "messageContainers")
        void listen(Message message, Channel channel) throws IOException, InterruptedException {
            rabbit.applyOrReject(message, channel);
        }
    }

    @Component
    record RabbitBatchListener(Payments payments, RabbitPayments rabbit) {
        // Never add @Transactional here: the acknowledgment must follow the commit.
        @RabbitListener(queues = "${payments.queue}", containerFactory = "batchContainers")
        void listen(List<Message> messages, Channel channel) throws IOException, InterruptedException {
            try {
                payments.applyAll(messages.stream().map(Message::getBody).toList());
            } catch (RuntimeException rolledBack) {
                for (Message message : messages) {
                    rabbit.applyOrReject(message, channel);
                }
                return;
            }
            for (Message message : messages) { // A multiple acknowledgment could cover an interrupted earlier batch.
                channel.basicAck(message.getMessageProperties().getDeliveryTag(), false);
            }
        }
    }
}
