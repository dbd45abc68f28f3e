package io.kvonce.spring;

import io.micrometer.observation.ObservationRegistry;
import java.lang.reflect.Method;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.kafka.annotation.KafkaHandler;
import org.springframework.kafka.config.KafkaListenerContainerFactory;
import org.springframework.kafka.config.KafkaListenerEndpoint;
import org.springframework.kafka.config.KafkaListenerEndpointRegistry;
import org.springframework.kafka.config.MethodKafkaListenerEndpoint;
import org.springframework.kafka.config.MultiMethodKafkaListenerEndpoint;
import org.springframework.kafka.listener.AbstractMessageListenerContainer;
import org.springframework.kafka.listener.BatchMessageListener;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.MessageListenerContainer;
import org.springframework.kafka.listener.adapter.KafkaBackoffAwareMessageListenerAdapter;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Gives each Kafka container of a {@link Once} method its own error handling, and leaves the others alone. */
final class KafkaRegistry extends KafkaListenerEndpointRegistry {
    private final ObjectProvider<Listeners> listeners;
    private final ObjectProvider<ObservationRegistry> observations;
    private final List<KafkaBinding> bindings = new CopyOnWriteArrayList<>();

    KafkaRegistry(ObjectProvider<Listeners> listeners, ObjectProvider<ObservationRegistry> observations) {
        this.listeners = listeners;
        this.observations = observations;
    }

    @Override
    protected MessageListenerContainer createListenerContainer(KafkaListenerEndpoint endpoint,
            KafkaListenerContainerFactory<?> factory) {
        MessageListenerContainer created = super.createListenerContainer(endpoint, factory);
        List<OnceListener> found = find(endpoint);
        if (!found.isEmpty()) {
            OnceListener first = found.get(0);
            if (!(created instanceof AbstractMessageListenerContainer<?, ?> container)) {
                throw first.method.refusal("its container is not supported",
                        "use a ConcurrentKafkaListenerContainerFactory");
            }
            check(first.method, endpoint, container.getContainerProperties());
            ObservationRegistry own = container.getContainerProperties().getObservationRegistry();
            KafkaBinding binding =
                    new KafkaBinding(first, container, own.isNoop() ? observations.getIfUnique(() -> own) : own);
            bindings.add(binding);
            found.forEach(listener -> listener.bindings.add(binding));
        }
        return created;
    }

    private List<OnceListener> find(KafkaListenerEndpoint endpoint) {
        if (endpoint instanceof MultiMethodKafkaListenerEndpoint<?, ?> handlers) {
            return listeners.getObject().findHandlers(handlers.getBean(), KafkaHandler.class);
        }
        return endpoint instanceof MethodKafkaListenerEndpoint<?, ?> method
                ? listeners.getObject().find(method.getBean(), method.getMethod()) : List.of();
    }

    @Override
    public void start() {
        for (MessageListenerContainer other : getListenerContainers()) {
            if (other.getMainListenerId() != null) { // It belongs to the retry topics of another listener.
                bindings.forEach(binding -> binding.warnIfDeadLettersReach(other));
            }
        }
        super.start();
    }

    private static void check(OnceMethod method, KafkaListenerEndpoint endpoint, ContainerProperties properties) {
        method.requireOrInbox(!(properties.getMessageListener() instanceof BatchMessageListener),
                "a batch has several keys", "set batch = \"false\" on the listener");
        method.requireOrInbox(!properties.getAckMode().name().startsWith("MANUAL"),
                "a duplicate would never be acknowledged manually", "use the ack mode BATCH or RECORD");
        method.requireOrInbox(Internals.field(endpoint, "errorHandler") == null,
                "the listener's errorHandler could swallow failures", "remove it");
        method.requireOrInbox(endpoint.getMainListenerId() == null
                && !(properties.getMessageListener() instanceof KafkaBackoffAwareMessageListenerAdapter),
                "retry topics reorder messages", "exclude its topics from the RetryTopicConfiguration");
        method.requireOrInbox(!hasTransactionManager(properties), "container transactions bypass its error handling",
                "use a container factory without a transaction manager");
    }

    /** Spring plans to remove the older of the two properties, so it is read by name. */
    private static boolean hasTransactionManager(ContainerProperties properties) {
        Method deprecated = ClassUtils.getMethodIfAvailable(ContainerProperties.class, "getTransactionManager");
        boolean hasDeprecated = deprecated != null && ReflectionUtils.invokeMethod(deprecated, properties) != null;
        return hasDeprecated || properties.getKafkaAwareTransactionManager() != null;
    }
}
