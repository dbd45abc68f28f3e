package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;

import com.rabbitmq.client.Channel;
import com.rabbitmq.client.GetResponse;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.rabbit.listener.RabbitListenerEndpointRegistry;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.context.Lifecycle;

/** The test's quorum queue deletes a message after two redeliveries. */
class RedeliveryTest extends WithBroker<RabbitBroker> {
    private static final String GUARD = "kvonce.rabbitmq.max-redeliveries=1";

    RedeliveryTest() throws Exception {
        super(new RabbitBroker());
    }

    private GetResponse take(Channel channel) throws Exception {
        List<GetResponse> taken = new ArrayList<>();
        eventually(() -> {
            GetResponse response = channel.basicGet(name, false);
            assertThat(response).isNotNull();
            taken.add(response);
        });
        return taken.get(0);
    }

    private void redeliver(int times) throws Exception {
        for (int i = 0; i < times; i++) {
            try (Channel channel = broker.channel.getConnection().createChannel()) {
                take(channel);
            }
        }
    }

    @Test
    void deadLettersAMessageBeforeTheDeliveryLimitDropsIt() throws Exception {
        script.fail("a", new RetryLater("maintenance"));
        send("a");
        for (int restart = 0; restart < 2; restart++) {
            start(RabbitTest.Plain.class, GUARD);
            awaitCount("waiting", 1);
            app.close();
        }
        start(RabbitTest.Plain.class, GUARD);
        awaitLetters("REDELIVERED");
        script.repair();
        assertThat(replay()).isEqualTo(Map.of("applied", 1L));
    }

    @Test
    void seesAMessageThatIsPrefetchedBehindAWaitingOne() throws Exception {
        script.fail("a", new RetryLater("maintenance"));
        send("b");
        redeliver(1);
        try (Channel other = broker.channel.getConnection().createChannel()) {
            take(other);
            send("a");
            start(RabbitTest.Plain.class, GUARD);
            awaitCount("waiting", 1);
        }
        assertThat(awaitLetters("REDELIVERED").get(0).body()).asString().isEqualTo("b");
        script.repair();
        send("c");
        awaitLedger("a", "c");
        app.close();
        eventually(() -> assertThat(broker.channel.consumerCount(name)).isZero());
        assertThat(broker.channel.messageCount(name)).isZero();
    }

    @Test
    void aStopDoesNotPassMessagesFromConsumerToConsumer() throws Exception {
        script.fail("", new RetryLater("maintenance"));
        start(RabbitTest.Plain.class, "spring.rabbitmq.listener.simple.concurrency=8",
                "spring.datasource.hikari.maximum-pool-size=8");
        eventually(() -> assertThat(broker.channel.consumerCount(name)).isEqualTo(8));
        String[] bodies = "a b c d e f g h".split(" ");
        awaitLog("a crash can count a delivery for each of its consumers");
        send(bodies);
        eventually(() -> assertThat(script.calls).contains(bodies));
        app.close();
        eventually(() -> assertThat(broker.channel.messageCount(name)).isEqualTo(bodies.length));
    }

    @Test
    void busyConsumersStopWithoutWaitingForTheTimeout() throws Exception {
        start(RabbitTest.Plain.class, "spring.rabbitmq.listener.simple.concurrency=2",
                "spring.datasource.hikari.maximum-pool-size=3");
        var container = (SimpleMessageListenerContainer) app.getBean(RabbitListenerEndpointRegistry.class)
                .getListenerContainers().iterator().next();
        container.setShutdownTimeout(Duration.ofHours(1).toMillis());
        eventually(() -> assertThat(broker.channel.consumerCount(name)).isEqualTo(2));
        script.action = body -> eventually(() -> assertThat(container.isActive()).isFalse());
        send("a", "b");
        eventually(() -> assertThat(script.calls).hasSize(2));
        AtomicBoolean stopped = new AtomicBoolean();
        container.stop(() -> stopped.set(true));
        eventually(() -> assertThat(stopped).isTrue());
        assertThat(count("applied")).isEqualTo(2);
    }

    @Test
    void manyConsumersLowerTheLimitOnlyForWaitingMessages() throws Exception {
        broker.delete(name);
        broker.channel.queueDeclare(name, true, false, false, Map.of("x-queue-type", "quorum"));
        start(RabbitTest.Plain.class, "spring.rabbitmq.listener.simple.concurrency=6",
                "kvonce.rabbitmq.max-redeliveries=6", "spring.rabbitmq.listener.simple.auto-startup=false");
        send("healthy", "waiting");
        for (int i = 0; i < 6; i++) {
            try (Channel channel = broker.channel.getConnection().createChannel()) {
                take(channel);
                take(channel);
            }
        }
        script.fail("waiting", new RetryLater("maintenance"));
        app.getBean(RabbitListenerEndpointRegistry.class).getListenerContainers().forEach(Lifecycle::start);
        assertThat(awaitLetters("REDELIVERED").get(0).body()).asString().isEqualTo("waiting");
        awaitLedger("healthy");
    }

    @Test
    void theGuardCanBeSwitchedOff() throws Exception {
        send("a");
        redeliver(1);
        start(RabbitTest.Plain.class, "kvonce.rabbitmq.max-redeliveries=-1");
        awaitLedger("a");
    }
}
