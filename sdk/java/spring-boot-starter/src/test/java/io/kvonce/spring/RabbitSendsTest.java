package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import com.rabbitmq.client.Channel;
import io.kvonce.Message;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.amqp.core.AmqpAdmin;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.connection.SimpleResourceHolder;
import org.springframework.amqp.rabbit.connection.SimpleRoutingConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.support.AmqpHeaders;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.annotation.Bean;
import org.springframework.messaging.handler.annotation.Header;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.function.ThrowingConsumer;

/** A key commits only after RabbitMQ has confirmed the sends of its attempt. */
class RabbitSendsTest extends WithBroker<RabbitBroker> {
    private final String replies = name + "-replies";

    RabbitSendsTest() throws Exception {
        super(new RabbitBroker());
    }

    private RabbitTemplate template() {
        return app.getBean(RabbitTemplate.class);
    }

    private void createReplyQueue(Map<String, Object> arguments) throws Exception {
        broker.channel.queueDeclare(replies, true, false, false, arguments);
    }

    private List<String> storedReplies() throws Exception {
        return broker.read(replies).stream().map(reply -> new String(reply.body(), UTF_8)).toList();
    }

    /** The broker rejects each reply until the test makes room for it. */
    private void requireConfirmation(ThrowingConsumer<String> reply) throws Exception {
        createReplyQueue(Map.of("x-max-length", 1, "x-overflow", "reject-publish"));
        broker.send(replies, "obstacle".getBytes(UTF_8), Map.of());
        script.action = reply;
        send("a");
        awaitPatience();
        awaitLedger();
        broker.channel.basicGet(replies, true);
        awaitLedger("a");
        assertThat(storedReplies()).containsExactly("a");
    }

    @ParameterizedTest
    @ValueSource(strings = {"none", "simple", "correlated"})
    void waitsUntilTheBrokerStoresTheReply(String confirmType) throws Exception {
        start(RabbitTest.Plain.class, "spring.rabbitmq.publisher-confirm-type=" + confirmType,
                "kvonce.retry.max-outage=0s");
        requireConfirmation(body -> template().convertAndSend(replies, body));
    }

    @Test
    void confirmsASendOnAChannelThatTheTemplateCloses() throws Exception {
        start(RabbitTest.Plain.class);
        template().setUsePublisherConnection(true);
        requireConfirmation(body -> template().invoke(operations -> {
            operations.convertAndSend(replies, body);
            return null;
        }));
    }

    static class Routing {
        final SimpleRoutingConnectionFactory router = new SimpleRoutingConnectionFactory();

        @Bean
        RabbitTemplate rabbitTemplate(ConnectionFactory connections) {
            router.setTargetConnectionFactories(Map.of("tenant", connections));
            return new RabbitTemplate(router);
        }
    }

    @Test
    void keepsARoutersKeysVisibleToItsOtherUsers() throws Exception {
        createReplyQueue(Map.of());
        start(Routing.class);
        SimpleResourceHolder.bind(template().getConnectionFactory(), "tenant");
        try {
            new RabbitTemplate(app.getBean(Routing.class).router).convertAndSend(replies, "a");
        } finally {
            SimpleResourceHolder.unbind(template().getConnectionFactory());
        }
        eventually(() -> assertThat(broker.channel.messageCount(replies)).isOne());
    }

    @Test
    void waitsForABrokerThatAcceptsConnectionsButIsSilent() throws Exception {
        start(RabbitTest.Plain.class, "kvonce.retry.max-outage=0s");
        try (ServerSocket silent = new ServerSocket(0, 0, InetAddress.getLoopbackAddress())) {
            var connections = new CachingConnectionFactory("127.0.0.1", silent.getLocalPort());
            connections.getRabbitConnectionFactory().setHandshakeTimeout(50);
            script.action = body -> new RabbitTemplate(connections).convertAndSend(replies, body);
            send("a");
            awaitPatience();
            script.repair();
            awaitLedger("a");
        }
    }

    @Test
    void countsASendToAMissingExchange() throws Exception {
        start(RabbitTest.Plain.class, "spring.rabbitmq.username=admin", "spring.rabbitmq.password=admin");
        script.action = body -> template().convertAndSend("missing-" + name, "key", body);
        send("a");
        assertThat(awaitLetters("HANDLER_FAILED").get(0).headers().get("kvonce-reason")).contains("no exchange");
        awaitLedger();
    }

    @Test
    void keepsTheOrderOfABatchAndReturnsItsChannel() throws Exception {
        createReplyQueue(Map.of());
        start(List.of(), "spring.rabbitmq.cache.channel.size=1", "spring.rabbitmq.cache.channel.checkout-timeout=5s");
        List<String> bodies = IntStream.range(0, 100).mapToObj(String::valueOf).toList();
        Inbox inbox = app.getBean(Inbox.class);
        app.getBean(TransactionTemplate.class).executeWithoutResult(status -> {
            for (String body : bodies) {
                inbox.once(name, Message.of(body), () -> template().convertAndSend(replies, body));
            }
        });
        assertThat(storedReplies()).isEqualTo(bodies);
        assertThat(template().execute(Channel::isOpen)).isTrue();
    }

    @Test
    void letsTheMethodUseTheOnlyChannelAfterASend() throws Exception {
        createReplyQueue(Map.of());
        start(List.of(), "spring.rabbitmq.cache.channel.size=1", "spring.rabbitmq.cache.channel.checkout-timeout=5s");
        app.getBean(TransactionTemplate.class).executeWithoutResult(status ->
                app.getBean(Inbox.class).once(name, Message.of("a"), () -> {
                    template().convertAndSend(replies, "a");
                    // The broker closes the channel of this query.
                    assertThat(app.getBean(AmqpAdmin.class).getQueueInfo("missing-" + name)).isNull();
                }));
        assertThat(storedReplies()).containsExactly("a");
    }

    static class Tuning {
        @Autowired
        void tune(RabbitTemplate template) {
            ((CachingConnectionFactory) template.getConnectionFactory()).setChannelCacheSize(3);
        }
    }

    @Test
    void letsStartupCodeCastTheTemplatesFactory() throws Exception {
        start(List.of(RabbitTest.Plain.class, Tuning.class));
        requireConfirmation(body -> template().convertAndSend(replies, body));
    }

    @Test
    void leavesOtherSendersWithoutConfirms() throws Exception {
        createReplyQueue(Map.of());
        start(List.of());
        template().convertAndSend(replies, "a");
        assertThat(template().execute(Channel::getNextPublishSeqNo)).isZero();
    }

    static class Echo {
        @RabbitListener(queues = "${test.name}-replies")
        public String on(String request) {
            return request + " answered";
        }
    }

    @Test
    void keepsRequestsWithRepliesWorking() throws Exception {
        createReplyQueue(Map.of());
        start(List.of(RabbitTest.Plain.class, Echo.class), "spring.rabbitmq.template.reply-timeout=60s");
        script.action = body -> {
            template().convertAndSend("nowhere-" + name, body);
            assertThat(template().convertSendAndReceive(replies, body)).isEqualTo(body + " answered");
        };
        send("a", "b");
        awaitLedger("a", "b");
        assertThat(script.calls).containsExactly("a", "b");
        assertThat(template().convertSendAndReceive(replies, "c")).isEqualTo("c answered");
    }

    static class ReplyAddress {
        /** Each channel that waits for replies has its own address. */
        @RabbitListener(queues = "${test.name}-replies")
        public String on(@Header(AmqpHeaders.REPLY_TO) String address) {
            return address;
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void reusesOneChannelForTheRepliesToAllRequests(boolean usesPublisherConnection) throws Exception {
        createReplyQueue(Map.of());
        start(List.of(RabbitTest.Plain.class, ReplyAddress.class), "spring.rabbitmq.template.reply-timeout=60s");
        template().setUsePublisherConnection(usesPublisherConnection);
        Set<Object> addresses = ConcurrentHashMap.newKeySet();
        script.action = body -> addresses.add(template().convertSendAndReceive(replies, body));
        send("a", "b", "c");
        awaitLedger("a", "b", "c");
        assertThat(addresses).hasSize(1);
    }
}
