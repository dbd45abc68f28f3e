package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.rabbitmq.client.Channel;
import com.rabbitmq.client.ReturnCallback;
import io.kvonce.Event;
import java.lang.reflect.Proxy;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.amqp.rabbit.connection.Connection;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;

@ExtendWith(OutputCaptureExtension.class)
class RabbitSilenceTest {
    private static final Duration TIMEOUT = Duration.ofSeconds(20);
    private static final Event EVENT = Event.of("key", "orders", "");

    private final List<String> calls = new ArrayList<>();
    private long now;
    private ReturnCallback returns;
    private Callable<Boolean> confirmation;
    private final RabbitPublisher publisher = new RabbitPublisher(
            new OutboxProperties("orders", OutboxProperties.Broker.RABBITMQ, true, "", true, 1, TIMEOUT, TIMEOUT, 1,
                    "outbox", null, null),
            fake(ConnectionFactory.class), new RabbitSilence(() -> now));

    private Object fake(Class<?> type) {
        return Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (proxy, method, arguments) -> {
            calls.add(type.getSimpleName() + "." + method.getName());
            if (method.getName().equals("addReturnListener")) {
                returns = (ReturnCallback) arguments[0];
            } else if (method.getName().equals("basicPublish") && arguments[1].equals("unbound")
                    && (boolean) arguments[2]) {
                returns.handle(null);
            }
            return switch (method.getName()) {
                case "createConnection" -> fake(Connection.class);
                case "getDelegate", "getConnection" -> fake(com.rabbitmq.client.Connection.class);
                case "createChannel" -> fake(Channel.class);
                case "waitForConfirms" -> confirmation.call();
                case "isOpen", "removeReturnListener", "removeConfirmListener" -> true;
                case "getChannelMax" -> 0;
                case "toString" -> "node-1";
                default -> null;
            };
        });
    }

    private void timeOut(Event... confirmedMeanwhile) {
        confirmation = () -> {
            now += TIMEOUT.toNanos();
            for (Event other : confirmedMeanwhile) {
                confirmation = () -> true;
                publisher.publish(other);
            }
            throw new InterruptedException();
        };
        assertThatThrownBy(() -> publisher.publish(EVENT)).isInstanceOf(InterruptedException.class);
    }

    /** A cut-off node, an alarm and a relay with only a silent queue all look like this. */
    @Test
    void warnsButKeepsTheApplicationsConnection(CapturedOutput output) {
        for (int i = 0; i < 3; i++) {
            timeOut();
        }
        assertThat(output.getAll()).containsOnlyOnce("confirmed nothing").contains("20 s on node-1", "stop that node");
        assertThat(calls).containsOnlyOnce("ConnectionFactory.createConnection")
                .doesNotContain("Connection.close", "Connection.abort", "ConnectionFactory.resetConnection");
    }

    @Test
    void anUnroutableEventDoesNotHideTheSilence(CapturedOutput output) {
        timeOut(Event.of("key", "unbound", ""));
        assertThat(output.getAll()).contains("confirmed nothing");
    }

    @Test
    void doesNotBlameTheNodeForOneSilentQueue(CapturedOutput output) {
        timeOut(EVENT);
        timeOut(EVENT);
        assertThat(output.getAll()).doesNotContain("confirmed nothing");
    }
}
