package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;

import com.rabbitmq.client.Channel;
import java.lang.reflect.Proxy;
import java.util.Map;
import org.junit.jupiter.api.Test;

class RabbitConfirmTest {
    /** Imitates the client's race, in which waitForConfirms reports another message's result. */
    private static RabbitConfirm publish(Channel channel, String queue, boolean reported) throws Exception {
        Channel racing = (Channel) Proxy.newProxyInstance(Channel.class.getClassLoader(),
                new Class<?>[] {Channel.class}, (proxy, method, arguments) -> {
                    Object result = method.invoke(channel, arguments);
                    return method.getName().equals("waitForConfirms") ? (Object) reported : result;
                });
        return RabbitConfirm.await(racing, 120_000, open -> open.basicPublish("", queue, true, null, new byte[1]));
    }

    @Test
    void reportsTheBrokersResponseToEachMessage() throws Exception {
        try (RabbitBroker rabbit = new RabbitBroker()) {
            Channel channel = rabbit.channel;
            String full = channel.queueDeclare("", false, true, true,
                    Map.of("x-max-length", 0, "x-overflow", "reject-publish")).getQueue();

            assertThat(publish(channel, full, true)).isEqualTo(RabbitConfirm.REJECTED);
            assertThat(publish(channel, full + ".missing", true)).isEqualTo(RabbitConfirm.RETURNED);
            assertThat(publish(channel, channel.queueDeclare().getQueue(), false)).isEqualTo(RabbitConfirm.STORED);
        }
    }
}
