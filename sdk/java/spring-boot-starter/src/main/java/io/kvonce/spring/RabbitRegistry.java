package io.kvonce.spring;

import io.micrometer.observation.ObservationRegistry;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.stream.Stream;
import org.springframework.amqp.core.AcknowledgeMode;
import org.springframework.amqp.core.Declarables;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbit.annotation.RabbitHandler;
import org.springframework.amqp.rabbit.listener.MethodRabbitListenerEndpoint;
import org.springframework.amqp.rabbit.listener.MultiMethodRabbitListenerEndpoint;
import org.springframework.amqp.rabbit.listener.RabbitListenerContainerFactory;
import org.springframework.amqp.rabbit.listener.RabbitListenerEndpoint;
import org.springframework.amqp.rabbit.listener.RabbitListenerEndpointRegistry;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.aop.AfterReturningAdvice;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.ObjectProvider;

/** Gives each RabbitMQ container of a {@link Once} method its own error handling, and leaves the others alone. */
final class RabbitRegistry extends RabbitListenerEndpointRegistry {
    private final ObjectProvider<Listeners> listeners;
    private final ListableBeanFactory beans;
    private final List<Runnable> startupChecks = new CopyOnWriteArrayList<>();

    RabbitRegistry(ObjectProvider<Listeners> listeners, ListableBeanFactory beans) {
        this.listeners = listeners;
        this.beans = beans;
    }

    @Override
    public void registerListenerContainer(RabbitListenerEndpoint endpoint, RabbitListenerContainerFactory<?> factory,
            boolean start) {
        List<OnceListener> found = find(endpoint);
        super.registerListenerContainer(endpoint, found.isEmpty() ? factory : bind(found, endpoint, factory), start);
    }

    @Override
    public void start() {
        startupChecks.forEach(Runnable::run);
        super.start();
    }

    private List<OnceListener> find(RabbitListenerEndpoint endpoint) {
        if (endpoint instanceof MultiMethodRabbitListenerEndpoint handlers) {
            return listeners.getObject().findHandlers(handlers.getBean(), RabbitHandler.class);
        }
        return endpoint instanceof MethodRabbitListenerEndpoint method
                ? listeners.getObject().find(method.getBean(), method.getMethod()) : List.of();
    }

    /** Uses a proxy, because the return type of createListenerContainer differs between Spring AMQP 3 and 4. */
    private RabbitListenerContainerFactory<?> bind(List<OnceListener> found, RabbitListenerEndpoint endpoint,
            RabbitListenerContainerFactory<?> factory) {
        OnceListener first = found.get(0);
        ProxyFactory proxy = new ProxyFactory(factory);
        proxy.addAdvice((AfterReturningAdvice) (result, method, arguments, target) -> {
            if (result instanceof SimpleMessageListenerContainer container) {
                check(first.method, endpoint, container);
                startupChecks.add(() -> warnOfDeadLetterExchange(first.method, List.of(container.getQueueNames())));
                KvonceProperties.Rabbit settings = beans.getBean(KvonceProperties.class).rabbitmq();
                Binding binding = new RabbitBinding(first, container, settings, observations(container));
                found.forEach(listener -> listener.bindings.add(binding));
            } else if (method.getName().equals("createListenerContainer")) {
                first.method.requireOrInbox(false, "waiting would block threads that its container shares with others",
                        "use a SimpleRabbitListenerContainerFactory");
            }
        });
        return (RabbitListenerContainerFactory<?>) proxy.getProxy();
    }

    private ObservationRegistry observations(SimpleMessageListenerContainer container) {
        return Boolean.TRUE.equals(Internals.field(container, "observationEnabled"))
                ? beans.getBeanProvider(ObservationRegistry.class).getIfUnique(() -> ObservationRegistry.NOOP)
                : ObservationRegistry.NOOP;
    }

    /** An exchange that a policy sets is invisible. */
    private void warnOfDeadLetterExchange(OnceMethod method, List<String> sources) {
        Stream.concat(beans.getBeanProvider(Queue.class).stream(), beans.getBeanProvider(Declarables.class).stream()
                        .flatMap(group -> group.getDeclarablesByType(Queue.class).stream()))
                .filter(queue -> sources.contains(queue.getName())
                        && queue.getArguments().containsKey("x-dead-letter-exchange"))
                .forEach(queue -> method.warnOfErrorHandling("the dead-letter exchange of queue " + queue.getName()));
    }

    private static void check(OnceMethod method, RabbitListenerEndpoint endpoint,
            SimpleMessageListenerContainer container) {
        method.requireOrInbox(!Boolean.TRUE.equals(endpoint.getBatchListener()) && !container.isConsumerBatchEnabled()
                && Integer.valueOf(1).equals(Internals.field(container, "batchSize")),
                "a batch has several keys", "use a container factory without batching");
        method.requireOrInbox(container.getAcknowledgeMode() == AcknowledgeMode.AUTO,
                "it could acknowledge before the commit", "set ackMode = \"AUTO\" on the listener");
        method.requireOrInbox(Internals.field(endpoint, "errorHandler") == null
                && Boolean.FALSE.equals(Internals.field(endpoint, "returnExceptions")),
                "the listener could swallow failures", "remove errorHandler and returnExceptions");
        method.requireOrInbox(!container.isChannelTransacted()
                && Internals.call(container, "getTransactionManager") == null,
                "container transactions would commit the work of failed attempts",
                "use a container factory without transactions");
    }
}
