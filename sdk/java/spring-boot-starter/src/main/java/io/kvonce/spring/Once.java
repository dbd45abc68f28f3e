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
 * Their results must be strings, numbers, UUIDs, enum constants or byte arrays.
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
     * default is {@code TOPIC-dlt} or {@code QUEUE.dlq}.
     */
    String deadLetters() default "";

    /**
     * {@return the exceptions that dead-letter a message at once} Subclasses and causes match too.
     * The outermost match in the chain of causes decides, and then the most specific class.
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
     * cluster mode, the method may run again during that time.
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
