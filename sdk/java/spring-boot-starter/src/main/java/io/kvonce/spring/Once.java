package io.kvonce.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Makes a {@code @KafkaListener}, {@code @RabbitListener}, {@code @KafkaHandler} or
 * {@code @RabbitHandler} method apply each message once. A duplicate is acknowledged without a call,
 * an outage waits, and a message that cannot be applied becomes a dead letter. An unsafe
 * configuration fails at startup.
 *
 * <p>In SQL mode, the method or its class must have {@code @Transactional}. The starter begins that
 * transaction, stores the key in it, and rolls it back after every exception. Otherwise Spring's
 * rules apply, so the method's services share the transaction and its JPA entities. To keep their
 * transactions separate, call {@link Inbox} in each service that writes instead.
 *
 * <p>Expressions use SpEL. They can refer to a parameter by name ({@code #payment}) or by position
 * ({@code #p0}), to the text of a header as {@code #headers['name']}, and to a bean as {@code @name}.
 * Their results must be strings, numbers, UUIDs, enum constants or byte arrays. A header that is
 * not UTF-8 appears in hexadecimal.
 *
 * <p>In a class-level listener, annotate each handler, with its own consumer and the same
 * {@link #deadLetters}. Only a default handler may omit the annotation. A Kafka tombstone is
 * dead-lettered unless the parameter has {@code @Payload(required = false)}, and so is a batch from
 * {@code BatchingRabbitTemplate}.
 *
 * <p>The container's interceptor, filter and advice run in every attempt, and in a replay. A
 * waiting Kafka partition is paused, and resuming it also ends the application's own pause. Records
 * are deserialized after the poll, so a {@code ConsumerInterceptor} sees bytes. Logs have the MDC
 * keys {@code kvonce.consumer}, {@code kvonce.key} and {@code kvonce.correlation}.
 *
 * <p>The commit waits for the brokers to confirm the method's sends, for up to 10 s in SQL mode.
 * Kafka's callbacks run on a thread of the starter, after the commit if it has waited for their
 * send. RabbitMQ's {@code ConfirmCallback} precedes the commit. Each send of a
 * {@code RabbitTemplate} waits separately, unless it is inside {@code invoke} and
 * {@code spring.rabbitmq.publisher-confirm-type} is {@code simple}. That template's
 * {@code getConnectionFactory} returns a proxy, so inject the factory instead of casting it.
 *
 * <p>The 10 s do not cover a send that itself blocks, with the transaction's locks held.
 * Kafka's blocks for up to {@code max.block.ms} without metadata, and RabbitMQ's while a stalled
 * broker does not open a channel. The commit does not wait for a {@code RabbitTemplate} with a
 * routing connection factory. Send inside its {@code invoke}, with simple publisher confirms, and
 * call {@code waitForConfirmsOrDie}.
 */
@Documented
@Target(ElementType.METHOD)
@Retention(RetentionPolicy.RUNTIME)
public @interface Once {
    /**
     * {@return the namespace of the keys} It may contain property placeholders. After a change of
     * the name, every message is new again.
     */
    String consumer();

    /** {@return an expression for the key, which must be the same in every copy of a message} */
    String key();

    /** {@return an expression for the content that duplicates share; by default the body's bytes} */
    String fingerprint() default "";

    /** {@return an expression for the entity that the message updates} It requires a sequence. */
    String entity() default "";

    /** {@return an expression for the entity's version} An outdated message is skipped as stale. */
    String sequence() default "";

    /**
     * {@return an expression for the ID that logs show} The default is AMQP's correlation ID, or
     * the header {@code correlation-id}.
     */
    String correlationId() default "";

    /**
     * {@return the topic or queue for dead letters} It may contain property placeholders. The
     * default is {@code TOPIC-dlt} or {@code QUEUE.dlq}. Set it for a {@code topicPattern}. A
     * dead letter has the original bytes and headers, the {@code kvonce-*} headers, and those of
     * Spring's recoverers, with a shortened stack trace.
     */
    String deadLetters() default "";

    /**
     * {@return the exceptions that dead-letter a message at once} Subclasses and causes match too.
     * The outermost match in the chain of causes decides, and then the most specific class. An
     * outage of the inbox's database is never final. On MySQL and SQLite, do not list the exception
     * for a missing entity, because Hibernate can return none after a deadlock or a lock timeout.
     */
    Class<? extends Throwable>[] giveUpOn() default {};

    /** {@return the exceptions that mean an outage, like {@link RetryLater}} They match like {@link #giveUpOn}. */
    Class<? extends Throwable>[] waitOn() default {};

    /** {@return where the keys are stored} */
    Store store() default Store.SQL;

    /** {@return whether the method may run again after a failure or crash, in cluster mode} */
    boolean rerunnable() default false;

    /**
     * {@return how long the downstream system keeps idempotency keys, such as {@code 24h}} In
     * cluster mode, the method may run again during that time. Any failed attempt may have had its
     * effect, so the message becomes uncertain when its attempts or the window end, or after
     * {@code GiveUp}.
     */
    String idempotencyWindow() default "";

    /** A place for message keys. */
    enum Store {
        /** The application's database, in the same transaction as the method's changes. */
        SQL,
        /** A kvonce cluster, for side effects in other systems. */
        CLUSTER
    }
}
