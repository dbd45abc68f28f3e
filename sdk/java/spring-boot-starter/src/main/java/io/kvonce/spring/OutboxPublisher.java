package io.kvonce.spring;

import io.kvonce.SqlOutbox;
import org.springframework.context.ApplicationContext;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;

/** Sends events as Go's publishers do. It connects on demand, also after {@link #disconnect}. */
interface OutboxPublisher extends SqlOutbox.Publisher {
    void disconnect();

    static OutboxPublisher create(OutboxProperties properties, ApplicationContext context) {
        if (properties.broker() == OutboxProperties.Broker.KAFKA) {
            return new KafkaPublisher(properties, factory(properties, context,
                    "org.springframework.kafka.core.ProducerFactory",
                    "spring-boot-starter-kafka (spring-kafka with Boot 3.5)"));
        }
        return new RabbitPublisher(properties, factory(properties, context,
                "org.springframework.amqp.rabbit.connection.ConnectionFactory",
                "spring-boot-starter-rabbitmq (spring-boot-starter-amqp with Boot 3.5)"));
    }

    /** Takes the type's name, because each broker's library is optional. */
    private static Object factory(OutboxProperties properties, ApplicationContext context, String typeName,
            String library) {
        Assert.state(ClassUtils.isPresent(typeName, context.getClassLoader()),
                "kvonce.outbox.broker needs its library; add " + library);
        Class<?> type = ClassUtils.resolveClassName(typeName, context.getClassLoader());
        String name = properties.connectionFactory();
        Object factory = name == null ? context.getBeanProvider(type).getIfUnique() : context.getBean(name, type);
        Assert.state(factory != null, "kvonce.outbox needs one " + type.getSimpleName() + " bean; add " + library
                + ", or name the bean in kvonce.outbox.connection-factory");
        return factory;
    }
}
