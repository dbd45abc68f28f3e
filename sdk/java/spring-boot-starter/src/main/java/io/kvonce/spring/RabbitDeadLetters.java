package io.kvonce.spring;

import com.rabbitmq.client.AMQP;
import com.rabbitmq.client.Channel;
import com.rabbitmq.client.GetResponse;
import java.io.IOException;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Date;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.function.BiPredicate;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageProperties;
import org.springframework.amqp.rabbit.connection.ChannelProxy;
import org.springframework.amqp.rabbit.connection.Connection;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.connection.RabbitUtils;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.amqp.rabbit.support.DefaultMessagePropertiesConverter;
import org.springframework.amqp.rabbit.support.MessagePropertiesConverter;
import org.springframework.util.ObjectUtils;
import org.springframework.util.function.ThrowingConsumer;

/** Writes and reads dead-letter queues. It uses publisher confirms, whatever the application's settings. */
final class RabbitDeadLetters {
    private static final String QUEUE = "kvonce-queue";
    private static final String EXCHANGE = "kvonce-exchange";
    private static final String ROUTING_KEY = "kvonce-routing-key";
    private static final String EXPIRATION = "kvonce-expiration";
    private static final String USER_ID = "kvonce-user-id";
    private static final String CC = "kvonce-cc";
    private static final String REPLAY = "kvonce-replay";
    private static final Set<String> LABELS = Set.of(Letter.CONSUMER, Letter.REASON, Letter.CODE, Letter.TIMESTAMP,
            QUEUE, EXCHANGE, ROUTING_KEY, EXPIRATION, USER_ID, CC, REPLAY);
    private static final MessagePropertiesConverter CONVERTER = new DefaultMessagePropertiesConverter();
    private static final long CONFIRM_MILLIS = 30_000;

    private final OnceListener listener;
    private final SimpleMessageListenerContainer container;
    private final ConnectionFactory publisher;
    private final RabbitSilence silence = new RabbitSilence(System::nanoTime);

    RabbitDeadLetters(OnceListener listener, SimpleMessageListenerContainer container) {
        this.listener = listener;
        this.container = container;
        // A resource alarm blocks a connection that publishes, including its acknowledgements.
        ConnectionFactory factory = container.getConnectionFactory();
        publisher = Objects.requireNonNullElse(factory.getPublisherConnectionFactory(), factory);
        listener.method.require(targets().stream().noneMatch(this::isSource),
                "it would consume its own dead letters", "set deadLetters to a queue that it does not consume");
    }

    boolean isSource(@Nullable String queue) {
        return Arrays.asList(container.getQueueNames()).contains(queue);
    }

    private List<String> targets() {
        return Stream.of(container.getQueueNames()).map(this::target).distinct().toList();
    }

    private String target(@Nullable String queue) {
        return listener.target(queue + ".dlq");
    }

    void publish(Message message, String owner, Failure reason) {
        MessageProperties source = message.getMessageProperties();
        AMQP.BasicProperties properties = CONVERTER.fromMessageProperties(source, "UTF-8");
        Map<String, Object> headers = new HashMap<>(properties.getHeaders());
        headers.keySet().removeAll(LABELS);
        Map<String, @Nullable Object> labels = displaced(source);
        labels.putAll(Map.of(Letter.CONSUMER, owner, Letter.REASON, reason.reason(),
                Letter.CODE, reason.code, Letter.TIMESTAMP, Instant.now().truncatedTo(ChronoUnit.SECONDS).toString()));
        // These are the headers of Spring's RepublishMessageRecoverer.
        labels.putAll(Map.of("x-exception-message", reason.reason(), "x-exception-stacktrace", reason.stackTrace()));
        labels.put("x-original-exchange", headers.getOrDefault("x-original-exchange", source.getReceivedExchange()));
        labels.put("x-original-routingKey",
                headers.getOrDefault("x-original-routingKey", source.getReceivedRoutingKey()));
        String target = target(source.getConsumerQueue());
        try {
            withChannel(publisher, channel ->
                    send(channel, target, properties.builder().headers(headers).build(), labels, message.getBody()));
        } catch (Exception e) {
            throw Failure.waiting("cannot write to the dead-letter queue " + target
                    + "; check that it exists, its length limit and the broker's alarms", e);
        }
    }

    /** Returns labels for the fields that a copy cannot keep. */
    private static Map<String, @Nullable Object> displaced(MessageProperties source) {
        Map<String, @Nullable Object> labels = new HashMap<>();
        labels.put(QUEUE, source.getConsumerQueue());
        labels.put(EXCHANGE, source.getReceivedExchange());
        labels.put(ROUTING_KEY, source.getReceivedRoutingKey());
        labels.put(EXPIRATION, source.getExpiration());
        labels.put(USER_ID, source.getReceivedUserId());
        labels.put(CC, source.getHeader("CC"));
        labels.values().removeIf(ObjectUtils::isEmpty);
        return labels;
    }

    /** Stores a persistent copy, without the fields that would make the broker expire, reject or route it. */
    private void send(Channel channel, String queue, AMQP.BasicProperties properties,
            Map<String, ? extends @Nullable Object> labels, byte[] body) throws Exception {
        Map<String, Object> plain = new HashMap<>(Objects.requireNonNullElse(properties.getHeaders(), Map.of()));
        plain.keySet().removeAll(Set.of("CC", "BCC", "x-delivery-count"));
        Map<String, Object> labeled = new HashMap<>(plain);
        labeled.putAll(labels);
        var copy = properties.builder().deliveryMode(2).expiration(null).userId(null).headers(labeled);
        int frameMax = channel.getConnection().getFrameMax();
        Map<String, Object> shorter = new HashMap<>(labeled);
        shorter.remove("x-exception-stacktrace");
        for (Map<String, Object> fewer : List.of(shorter, plain)) {
            if (frameMax > 0 && copy.build().toFrame(0, body.length).size() > frameMax) {
                copy.headers(fewer);
            }
        }
        channel.confirmSelect();
        RabbitConfirm confirm = silence.await(channel, CONFIRM_MILLIS,
                open -> open.basicPublish("", queue, true, copy.build(), body));
        if (confirm != RabbitConfirm.STORED) {
            throw new IOException("the broker did not store the message in " + queue);
        }
    }

    /** Changes a dead letter's properties back to those of its message, and returns the labels. */
    static Letter restore(MessageProperties properties) {
        Map<String, @Nullable Object> labels = new HashMap<>(properties.getHeaders());
        properties.getHeaders().keySet().removeAll(LABELS);
        properties.setConsumerQueue(text(labels.get(QUEUE)));
        properties.setReceivedExchange(text(labels.getOrDefault(EXCHANGE, "")));
        properties.setReceivedRoutingKey(text(labels.getOrDefault(ROUTING_KEY, "")));
        properties.setExpiration(text(labels.get(EXPIRATION)));
        properties.setReceivedUserId(text(labels.get(USER_ID)));
        properties.getHeaders().computeIfAbsent("CC", name -> labels.get(CC));
        Date sent = properties.getTimestamp();
        return Letter.of(name -> text(labels.get(name)), sent == null ? 0 : sent.getTime());
    }

    /** Offers each existing letter, and deletes those for which the action returns true. */
    void read(BiPredicate<Message, Channel> action) throws Exception {
        for (String queue : targets()) {
            withChannel(publisher, channel -> {
                for (long left = channel.messageCount(queue); left > 0; left--) {
                    GetResponse letter = channel.basicGet(queue, false);
                    if (letter == null) {
                        break;
                    }
                    offer(channel, queue, letter, action);
                }
            });
        }
    }

    private void offer(Channel channel, String queue, GetResponse letter, BiPredicate<Message, Channel> action)
            throws Exception {
        boolean finished = false;
        try {
            finished = action.test(new Message(letter.getBody(),
                    CONVERTER.toMessageProperties(letter.getProps(), letter.getEnvelope(), "UTF-8")), channel);
        } finally {
            if (!finished) {
                // Unlike a requeue, a fresh copy does not count toward the queue's delivery limit.
                send(channel, queue, letter.getProps(), Map.of(), letter.getBody());
            }
            channel.basicAck(letter.getEnvelope().getDeliveryTag(), false);
        }
    }

    List<String> missing() throws Exception {
        List<String> missing = new ArrayList<>();
        for (String queue : targets()) {
            try {
                // Opening the main connection makes Spring declare the application's queues.
                withChannel(container.getConnectionFactory(), channel -> channel.queueDeclarePassive(queue));
            } catch (IOException e) {
                // The reply code is also 404 while the queue's node is down.
                if (!String.valueOf(e.getCause()).contains("NOT_FOUND - no queue")) {
                    throw e;
                }
                missing.add(queue);
            }
        }
        return missing;
    }

    static @Nullable String text(@Nullable Object header) {
        if (header instanceof Date date) {
            return date.toInstant().toString(); // Date.toString depends on the time zone.
        }
        return header instanceof byte[] bytes ? Expressions.decode(bytes) : Objects.toString(header, null);
    }

    /** Spring's proxy silently replaces a closed channel, which would lose pending confirmations. */
    static Channel unwrap(Channel channel) {
        return channel instanceof ChannelProxy proxy ? Objects.requireNonNull(proxy.getTargetChannel()) : channel;
    }

    private static void withChannel(ConnectionFactory factory, ThrowingConsumer<Channel> action) throws Exception {
        try (Connection connection = factory.createConnection()) {
            Channel channel = connection.createChannel(false);
            try {
                action.acceptWithException(unwrap(channel));
            } finally {
                RabbitUtils.setPhysicalCloseRequired(channel, true);
                RabbitUtils.closeChannel(channel);
                RabbitUtils.clearPhysicalCloseRequired();
            }
        }
    }
}
