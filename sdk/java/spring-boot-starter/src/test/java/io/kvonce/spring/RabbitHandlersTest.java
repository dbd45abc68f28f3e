package io.kvonce.spring;

class RabbitHandlersTest extends HandlersContract<RabbitBroker> {
    RabbitHandlersTest() throws Exception {
        super(new RabbitBroker(), OnRabbit.class);
    }
}
