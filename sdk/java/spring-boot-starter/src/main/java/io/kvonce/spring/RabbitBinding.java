package io.kvonce.spring;

import com.rabbitmq.client.AMQP;
import com.rabbitmq.client.Channel;
import com.rabbitmq.client.LongString;
import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationRegistry;
import java.io.IOException;
import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import org.aopalliance.aop.Advice;
import org.aopalliance.intercept.MethodInterceptor;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.amqp.ImmediateAcknowledgeAmqpException;
import org.springframework.amqp.ImmediateRequeueAmqpException;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageBuilder;
import org.springframework.amqp.core.MessagePostProcessor;
import org.springframework.amqp.core.MessageProperties;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.amqp.rabbit.listener.api.ChannelAwareMessageListener;
import org.springframework.amqp.rabbit.support.ConsumerCancelledException;
import org.springframework.amqp.rabbit.support.MessagePropertiesConverter;
import org.springframework.amqp.rabbit.support.micrometer.RabbitListenerObservation;
import org.springframework.amqp.rabbit.support.micrometer.RabbitMessageReceiverContext;
import org.springframework.aop.AfterReturningAdvice;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.context.SmartLifecycle;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.util.function.ThrowingConsumer;

/**
 * Stands between a RabbitMQ container and Spring's listener. It retries in the process, because
 * each redelivery counts toward a quorum queue's delivery limit.
 */
final class RabbitBinding implements ChannelAwareMessageListener, Binding {
    private static final Logger LOG = LoggerFactory.getLogger(RabbitBinding.class);
    private static final int MAX_ABANDONED = 1000;

    private final OnceListener listener;
    private final SimpleMessageListenerContainer container;
    private final RabbitDeadLetters deadLetters;
    private final RabbitRedeliveries redeliveries;
    private final MessagePropertiesConverter converter;
    private final ObservationRegistry observations;
    private final List<MessagePostProcessor> processors;
    private final BiConsumer<Channel, Message> delegate;
    private final ThreadLocal<@Nullable Channel> lastChannel = new ThreadLocal<>();
    /** Failure counts by key, of messages whose channel closed. Otherwise they might never reach the limit. */
    private final Map<String, Integer> abandoned = new ConcurrentHashMap<>();

    RabbitBinding(OnceListener listener, SimpleMessageListenerContainer container, KvonceProperties.Rabbit settings,
            ObservationRegistry observations) {
        this.listener = listener;
        this.container = container;
        this.observations = observations;
        redeliveries = new RabbitRedeliveries(listener.method, container, settings.maxRedeliveries());
        converter = Objects.requireNonNull(Internals.call(container, "getMessagePropertiesConverter"));
        deadLetters = new RabbitDeadLetters(listener, container);
        // Everything that can fail or change the body must run inside an attempt.
        Collection<MessagePostProcessor> configured = Internals.call(container, "getAfterReceivePostProcessors");
        processors = configured == null ? List.of() : List.copyOf(configured);
        delegate = advisedListener();
        container.setAfterReceivePostProcessors();
        container.setAdviceChain();
        container.setDeBatchingEnabled(false);
        replaceErrorHandling();
        container.setMissingQueuesFatal(false); // A queue is also missing while its node is down.
        container.setPossibleAuthenticationFailureFatal(false); // A rejected login can be temporary.
        container.setForceStop(true); // Stops after the current message, not after all prefetched ones.
        container.setMessagePropertiesConverter(endingWhenStopped());
        container.setMessageListener(this);
    }

    private void replaceErrorHandling() {
        // The default handler's package differs between versions. Applications often replace only its strategy.
        Object handler = Objects.requireNonNull(Internals.call(container, "getErrorHandler"));
        if (handler.getClass().getSimpleName().equals("ConditionalRejectingErrorHandler")) {
            handler = Objects.requireNonNull(Internals.call(handler, "getExceptionStrategy"));
        }
        if (!handler.getClass().getSimpleName().equals("DefaultExceptionStrategy")) {
            listener.method.warnOfErrorHandling(handler.getClass().getName());
        }
        if (Boolean.FALSE.equals(Internals.call(container, "isDefaultRequeueRejected"))) {
            listener.method.warnOfErrorHandling("default-requeue-rejected=false and the queue's dead-letter exchange");
        }
        container.setErrorHandler(e -> {
            if (Failure.causes(e).noneMatch(ImmediateAcknowledgeAmqpException.class::isInstance)) {
                LOG.info("Consumer {} returns its messages: {}", listener.consumer,
                        NestedExceptionUtils.getMostSpecificCause(e).getMessage());
            }
        });
        container.setDefaultRequeueRejected(true);
    }

    /**
     * A stopping container requeues a message that arrives, which moves it behind the prefetched ones.
     * The converter is the only hook before that point, so it ends the consumer instead.
     */
    private MessagePropertiesConverter endingWhenStopped() {
        ProxyFactory proxy = new ProxyFactory(converter);
        proxy.addAdvice((AfterReturningAdvice) (result, method, arguments, target) -> {
            if (!container.isActive()) {
                Channel channel = lastChannel.get();
                if (channel != null) {
                    beforeClosing(channel);
                    redeliveries.abort(channel); // Spring would cancel first, so that a standby could overtake.
                }
                throw new ConsumerCancelledException();
            }
            if (arguments[0] instanceof AMQP.BasicProperties raw && result instanceof MessageProperties converted) {
                keepBinaryHeaders(raw, converted);
            }
        });
        return (MessagePropertiesConverter) proxy.getProxy();
    }

    /** Spring decodes every string header as UTF-8, which would damage a binary ID. */
    private static void keepBinaryHeaders(AMQP.BasicProperties raw, MessageProperties converted) {
        Objects.requireNonNullElse(raw.getHeaders(), Map.<String, Object>of()).forEach((name, value) -> {
            if (value instanceof LongString text && !Expressions.decode(text.getBytes()).equals(text.toString())) {
                converted.setHeader(name, text.getBytes());
            }
        });
    }

    /** Keeps the container's advice except for Spring's retries, whose recoverer discards messages. */
    @SuppressWarnings("unchecked")
    private BiConsumer<Channel, Message> advisedListener() {
        var target = (ChannelAwareMessageListener) Objects.requireNonNull(container.getMessageListener());
        BiConsumer<Channel, Message> call = (channel, message) ->
                ThrowingConsumer.<Message>of(m -> target.onMessage(m, channel)).accept(message);
        ProxyFactory proxy = new ProxyFactory(call);
        for (Advice advice : Objects.requireNonNull(Internals.<Advice[]>call(container, "getAdviceChain"))) {
            if (advice.getClass().getName().endsWith("RetryOperationsInterceptor")) {
                listener.method.warnOfErrorHandling("the container's retry interceptor and its recoverer");
            } else {
                proxy.addAdvice(advice);
            }
        }
        proxy.addAdvice((MethodInterceptor) Delivery::observeConversion);
        return proxy.getAdvisorCount() == 1 ? call : (BiConsumer<Channel, Message>) proxy.getProxy();
    }

    @Override
    public void onMessage(Message message, @Nullable Channel proxy) throws IOException {
        Channel channel = RabbitDeadLetters.unwrap(Objects.requireNonNull(proxy));
        lastChannel.set(channel);
        Retries retries = new Retries(listener);
        try {
            retryUntilFinished(retries, message, channel, () -> invoke(message, proxy));
        } finally {
            retries.release();
        }
        if (!container.isActive()) {
            beforeClosing(channel);
        }
        if (retries.verdict() != null) { // Spring then counts a failure, and acknowledges.
            throw new ImmediateAcknowledgeAmqpException("the message is a dead letter",
                    Objects.requireNonNull(retries.error()));
        }
    }

    private void retryUntilFinished(Retries retries, Message message, Channel channel, Runnable invoke)
            throws IOException {
        boolean redelivered = Boolean.TRUE.equals(message.getMessageProperties().getRedelivered());
        Position position = position(message, redelivered);
        for (boolean first = true; ; first = false) {
            if (!first || redelivered) {
                screen(channel, !first);
            }
            Failure overLimit = checkRedeliveries(message, !first);
            Delivery delivery = delivery(listener, message, position);
            Duration delay = attempt(retries, delivery, message, channel, overLimit == null ? invoke : () -> {
                throw overLimit;
            });
            if (Failure.causes(delivery.thrown).anyMatch(ImmediateRequeueAmqpException.class::isInstance)) {
                delivery.listener.method.warnOnce("it throws ImmediateRequeueAmqpException, but the starter's retries "
                        + "keep the order, so later messages wait", "to await one, store this message and return");
            }
            retries.failures = Math.max(retries.failures,
                    Objects.requireNonNullElse(abandoned.remove(delivery.key), -1) + 1);
            if (delay == null) {
                return;
            }
            // An outage continues here even after consumer_timeout has closed the channel. A new
            // subscription would only use up the delivery limit of all prefetched messages.
            if (isRedelivered(channel, retries.verdict()) || !sleep(delay)) {
                abandon(delivery.key, retries);
                beforeClosing(channel);
                redeliveries.abort(channel); // Unlike a rejection, this keeps the message in front.
                throw new ImmediateRequeueAmqpException("the container has stopped, or its channel has closed");
            }
        }
    }

    /** Whether a redelivery will write the dead letter. It would not know a follow-up's error. */
    private static boolean isRedelivered(Channel channel, @Nullable Failure verdict) {
        return verdict != null && !verdict.isFollowUp() && !channel.isOpen();
    }

    private void abandon(String key, Retries retries) {
        if (abandoned.size() >= MAX_ABANDONED) {
            abandoned.clear();
        }
        if (retries.failures > 0) {
            abandoned.put(key, retries.failures);
        }
    }

    /** Returns false as soon as the container stops. */
    private boolean sleep(Duration delay) {
        long end = System.nanoTime() + delay.toNanos();
        while (container.isActive() && !Thread.interrupted()) {
            long left = end - System.nanoTime();
            if (left <= 0) {
                return true;
            }
            LockSupport.parkNanos(Math.min(left, TimeUnit.MILLISECONDS.toNanos(100)));
        }
        return false;
    }

    private @Nullable Duration attempt(Retries retries, Delivery delivery, Message message, Channel channel,
            Runnable invoke) {
        return retries.attempt(delivery, invoke, (owner, reason) -> {
            if (isRedelivered(channel, reason)) {
                throw Failure.waiting("the channel has closed, so the broker delivers the message again", null);
            }
            deadLetters.publish(message, owner, reason);
        });
    }

    private @Nullable Failure checkRedeliveries(Message message, boolean waiting) {
        MessageProperties properties = message.getMessageProperties();
        return redeliveries.check(Boolean.TRUE.equals(properties.getRedelivered()), properties.getHeaders(), waiting);
    }

    private void screen(Channel channel, boolean waiting) throws IOException {
        redeliveries.screen(channel, waiting, (prefetched, reason) -> {
            Message message = new Message(prefetched.getBody(),
                    converter.toMessageProperties(prefetched.getProperties(), prefetched.getEnvelope(), "UTF-8"));
            keepBinaryHeaders(prefetched.getProperties(), message.getMessageProperties());
            message.getMessageProperties().setConsumerQueue(prefetched.getQueue());
            Retries retries = new Retries(listener);
            Delivery delivery = delivery(listener, message, position(message, true));
            boolean stored = attempt(retries, delivery, message, channel, () -> {
                throw reason;
            }) == null;
            retries.release();
            return stored;
        });
    }

    /** Prepares for the channel's end, which counts as a delivery of everything that it has prefetched. */
    private void beforeClosing(Channel channel) throws IOException {
        if (!container.isActive()) {
            redeliveries.cancelOthers(channel);
        }
        screen(channel, false);
    }

    private void invoke(Message original, Channel channel) {
        if (original.getMessageProperties().getHeader(MessageProperties.SPRING_BATCH_FORMAT) != null) {
            throw Failure.invalid("the message is a batch; publish without BatchingRabbitTemplate", null);
        }
        // The copy protects the next attempt and the dead letter from the application's changes.
        Message message = MessageBuilder.fromClonedMessage(original).build();
        for (MessagePostProcessor processor : processors) {
            message = processor.postProcessMessage(message);
        }
        delegate.accept(channel, message);
    }

    private static Position position(Message message, boolean redelivered) {
        return Position.inRabbit(String.valueOf(message.getMessageProperties().getConsumerQueue()), redelivered);
    }

    private static Delivery delivery(OnceListener listener, Message message, Position position) {
        MessageProperties properties = message.getMessageProperties();
        Map<String, @Nullable String> headers = new HashMap<>();
        properties.getHeaders().forEach((name, value) -> headers.put(name, RabbitDeadLetters.text(value)));
        return new Delivery(listener, position, message.getBody(), headers, properties.getCorrelationId());
    }

    @Override
    public List<String> missingTargets() throws Exception {
        return deadLetters.missing();
    }

    @Override
    public void replay(OnceListener owner, Consumer<String> outcomes) throws Exception {
        deadLetters.read((message, channel) -> {
            Letter letter = RabbitDeadLetters.restore(message.getMessageProperties());
            boolean own = deadLetters.isSource(message.getMessageProperties().getConsumerQueue());
            Position position = position(message, true); // A letter repeats an earlier delivery.
            String outcome = owner.replay(letter, own, delivery(owner, message, position),
                    () -> observation(message).observe(() -> invoke(message, channel)),
                    (label, reason) -> deadLetters.publish(message, label, reason));
            outcomes.accept(outcome);
            return outcome.equals("applied") || outcome.equals("duplicate");
        });
    }

    /** A replay needs the container's observation too, because its baggage can select a tenant. */
    private Observation observation(Message message) {
        return RabbitListenerObservation.LISTENER_OBSERVATION.observation(null,
                RabbitListenerObservation.DefaultRabbitListenerObservationConvention.INSTANCE,
                () -> new RabbitMessageReceiverContext(message, container.getListenerId()), observations);
    }

    @Override
    public @Nullable String problem() {
        return !container.isActive() || container.getQueueNames().length == 0 || redeliveries.isSubscribed() ? null
                : "not subscribed, and keeps trying; check the queue's name, the login and the broker";
    }

    @Override
    public SmartLifecycle container() {
        return container;
    }
}
