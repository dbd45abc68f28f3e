package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import io.kvonce.GiveUp;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.serialization.Deserializer;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.rabbit.annotation.RabbitHandler;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.support.converter.SimpleMessageConverter;
import org.springframework.kafka.annotation.KafkaHandler;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.transaction.annotation.Transactional;

/** Class-level listeners, whose handlers each have a consumer. */
abstract class HandlersContract<B extends Broker> extends WithBroker<B> {
    private final Class<?> listener;

    HandlersContract(B broker, Class<?> listener) throws Exception {
        super(broker);
        this.listener = listener;
    }

    record Opened(String id) {
    }

    record Closed(String id) {
    }

    public static class Decoder extends SimpleMessageConverter implements Deserializer<Object> {
        @Override
        public Object deserialize(String topic, byte[] data) {
            String[] words = new String(data, UTF_8).split(" ");
            return switch (words[0]) {
                case "opened" -> new Opened(words[1]);
                case "closed" -> new Closed(words[1]);
                default -> words[0];
            };
        }

        @Override
        public Object fromMessage(Message message) {
            return deserialize("", message.getBody());
        }
    }

    static class Handlers extends Servers.Scripted {
        @KafkaHandler
        @RabbitHandler
        @Once(consumer = "${test.name}-opened", key = "#event.id")
        @Transactional
        public void opened(Opened event) throws Exception {
            script.run("opened " + event.id());
        }

        @KafkaHandler
        @RabbitHandler
        @Once(consumer = "${test.name}", key = "#event.id")
        @Transactional
        public void closed(Closed event) throws Exception {
            script.run("closed " + event.id());
        }
    }

    @KafkaListener(id = "${test.name}", topics = "${test.name}")
    static class OnKafka extends Handlers {
    }

    @RabbitListener(queues = "${test.name}")
    static class OnRabbit extends Handlers {
        @RabbitHandler(isDefault = true)
        public void other(Object event) {
            script.calls.add("default");
            throw new GiveUp("unknown");
        }
    }

    @Test
    void deduplicatesDeadLettersAndReplaysEachHandler() throws Exception {
        script.fail("opened 2", new GiveUp("not yet"));
        send("opened 1", "opened 1", "closed 1", "opened 2", "closed 1", "unknown");
        start(List.of(listener, Decoder.class), "kvonce.retry.max-attempts=1000",
                "spring.kafka.consumer.value-deserializer=" + Decoder.class.getName());
        awaitCount("dead_lettered", 1);
        assertThat(broker.read(target)).map(letter -> letter.headers().get("kvonce-consumer"))
                .containsExactly(name + "-opened", name);
        assertThat(List.of(count("applied"), count("duplicate"))).containsOnly(1.0);
        script.repair();
        assertThat(app.getBean(DeadLetters.class).replay(name + "-opened"))
                .isEqualTo(Map.of("applied", 1L, "other_consumer", 1L));
        awaitLedger("opened 1", "closed 1", "opened 2");
        script.calls.clear();
        String unknown = listener == OnRabbit.class ? "not_deduplicated" : "failed";
        eventually(() -> assertThat(replay()).containsKey(unknown));
        assertThat(script.calls).isEmpty();
    }
}
