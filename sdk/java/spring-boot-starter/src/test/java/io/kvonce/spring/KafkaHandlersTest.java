package io.kvonce.spring;

class KafkaHandlersTest extends HandlersContract<KafkaBroker> {
    KafkaHandlersTest() throws Exception {
        super(new KafkaBroker(), OnKafka.class);
    }
}
