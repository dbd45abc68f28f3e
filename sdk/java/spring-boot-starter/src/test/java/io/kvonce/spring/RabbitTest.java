package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import com.rabbitmq.client.AMQP;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import org.aopalliance.intercept.MethodInterceptor;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.ImmediateRequeueAmqpException;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.core.QueueBuilder;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.rabbit.config.ContainerCustomizer;
import org.springframework.amqp.rabbit.listener.RabbitListenerEndpointRegistry;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.context.annotation.Bean;
import org.springframework.transaction.annotation.Transactional;

class RabbitTest extends BrokerContract<RabbitBroker> {
    RabbitTest() throws Exception {
        super(new RabbitBroker(), Plain.class);
    }

    static class Plain extends Scripted {
        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY)
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    @Test
    void overridesSettingsThatDiscardMessages(CapturedOutput log) throws Exception {
        script.fail("bad", new ImmediateRequeueAmqpException("too early"));
        var unconvertible = new AMQP.BasicProperties.Builder().contentType("text/plain").contentEncoding("unknown")
                .expiration("600000").headers(Map.of("x-death", List.of(Map.of("count", 1L)))).build();
        broker.channel.basicPublish("", name, unconvertible, new byte[] {1});
        send("bad");
        start(Plain.class, "spring.rabbitmq.listener.simple.retry.enabled=true",
                "spring.rabbitmq.listener.simple.default-requeue-rejected=false",
                "spring.rabbitmq.publisher-confirm-type=correlated");
        assertThat(awaitLetters("INVALID_ARGUMENT", "HANDLER_FAILED").get(0).headers()).containsAllEntriesOf(
                Map.of("kvonce-queue", name, "kvonce-routing-key", name, "kvonce-expiration", "600000",
                        "x-original-routingKey", name)).containsKeys("x-exception-message", "x-exception-stacktrace");
        awaitLog("replace the container's retry interceptor");
        awaitLog("replace default-requeue-rejected=false");
        assertThat(log.getAll()).containsOnlyOnce("retries keep the order");
        assertThat(script.calls).hasSize(3);
    }

    @Test
    void outlastsTheConsumerTimeout() throws Exception {
        broker.delete(name);
        broker.channel.queueDeclare(name, true, false, false,
                Map.of("x-queue-type", "quorum", "x-consumer-timeout", 1000));
        script.fail("a", new RetryLater("maintenance"));
        send("a", "b");
        start(Plain.class);
        awaitLog("PRECONDITION_FAILED");
        awaitPatience();
        assertThat(broker.channel.consumerCount(name)).isZero();
        script.repair();
        awaitLedger("a", "b");
    }

    @Test
    void keepsTheOrderOfMessagesThatArriveWhileItStops() throws Exception {
        start(Plain.class, "spring.rabbitmq.listener.simple.auto-startup=false");
        var container = (SimpleMessageListenerContainer) app.getBean(RabbitListenerEndpointRegistry.class)
                .getListenerContainers().iterator().next();
        container.setReceiveTimeout(60_000);
        container.start();
        send("a");
        awaitLedger("a");
        CountDownLatch stopped = new CountDownLatch(1);
        container.stop(stopped::countDown);
        for (String body : List.of("b", "c", "d")) {
            broker.channel.basicPublish("", name, null, body.getBytes(UTF_8));
        }
        stopped.await();
        eventually(() -> assertThat(broker.channel.consumerCount(name)).isZero());
        container.setReceiveTimeout(50);
        container.start();
        awaitLedger("a", "b", "c", "d");
    }

    @Test
    void reportsAMissingQueue() throws Exception {
        broker.delete(name);
        start(Plain.class, "spring.rabbitmq.listener.simple.auto-startup=false");
        var container = (SimpleMessageListenerContainer) app.getBean(RabbitListenerEndpointRegistry.class)
                .getListenerContainers().iterator().next();
        container.setDeclarationRetries(0);
        container.setRecoveryInterval(100);
        container.start();
        OnceListener listener = app.getBean(Listeners.class).named(name);
        assertThat(listener.problem()).startsWith("not subscribed");
        broker.create(name);
        eventually(() -> assertThat(listener.problem()).isNull());
    }

    static class WithExchange {
        @Bean
        Queue source(@Value("${test.name}") String name) {
            Queue queue = QueueBuilder.durable(name).deadLetterExchange("failed").build();
            queue.setShouldDeclare(false);
            return queue;
        }
    }

    @Test
    void warnsThatTheDeadLetterExchangeGetsNothing() {
        start(List.of(Plain.class, WithExchange.class));
        awaitLog("replace the dead-letter exchange of queue " + name);
    }

    static class Customized {
        @Bean
        ContainerCustomizer<SimpleMessageListenerContainer> customizer() {
            return container -> {
                container.setAfterReceivePostProcessors(message -> {
                    message.getBody()[0]++;
                    return message;
                });
                container.setAdviceChain((MethodInterceptor) invocation -> {
                    try {
                        return invocation.proceed();
                    } catch (RuntimeException e) {
                        return null;
                    }
                });
            };
        }
    }

    @Test
    void survivesAdviceThatSwallowsAndProcessorsThatChangeTheBody() throws Exception {
        script.fail("2", new IllegalStateException());
        send("1");
        var unconvertible = new AMQP.BasicProperties.Builder().contentType("text/plain").contentEncoding("unknown");
        broker.channel.basicPublish("", name, unconvertible.build(), new byte[] {1});
        start(List.of(Plain.class, Customized.class));
        assertThat(awaitLetters("HANDLER_FAILED", "INVALID_ARGUMENT").get(0).body()).asString(UTF_8).isEqualTo("1");
        assertThat(script.calls).containsExactly("2", "2", "2");
        awaitLog("replace the decision of the container's advice");
    }
}
