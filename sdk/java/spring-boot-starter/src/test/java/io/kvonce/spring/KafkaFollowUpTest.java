package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.junit.jupiter.api.Test;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.listener.RecordInterceptor;
import org.springframework.transaction.annotation.Transactional;

class KafkaFollowUpTest extends FollowUpContract<KafkaBroker> {
    KafkaFollowUpTest() throws Exception {
        super(new KafkaBroker(), Listener.class);
    }

    static class Listener extends Scripted {
        @KafkaListener(id = "${test.source:${test.name}}", topics = "${test.source:${test.name}}")
        @Once(consumer = "${test.name}", key = KEY)
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    static class SelectsTenant implements RecordInterceptor<Object, Object> {
        @Override
        public ConsumerRecord<Object, Object> intercept(ConsumerRecord<Object, Object> record,
                Consumer<Object, Object> consumer) {
            TenantTest.Tenants.CURRENT.set("a");
            return record;
        }

        @Override
        public void afterRecord(ConsumerRecord<Object, Object> record, Consumer<Object, Object> consumer) {
            TenantTest.Tenants.CURRENT.remove();
        }
    }

    @Test
    void erasesATenantsMarkOnlyAfterItsLetter() throws Exception {
        start(List.of(listener, Events.class, SelectsTenant.class, TenantTest.Tenants.class), "test.strict=true",
                "spring.kafka.consumer.properties.allow.auto.create.topics=false");
        broker.delete(target);
        followUpWith(() -> {
            throw new IllegalStateException("the mail server is down");
        });
        send("a");
        awaitLog("cannot write to the dead-letter topic " + target);
        assertThat(results()).containsExactly("{\"kvonce_follow_up\":\"kafka:" + name + ":0:0\"}");
        broker.create(target);
        assertThat(awaitLetters("FOLLOW_UP_FAILED").get(0).headers().get("kvonce-reason")).contains("mail server");
        awaitErasure();
        assertThat(script.calls).containsExactly("a");
    }
}
