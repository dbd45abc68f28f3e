package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.rabbitmq.client.AMQP;
import com.rabbitmq.client.Channel;
import io.kvonce.Event;
import java.io.IOException;
import java.util.Deque;
import java.util.HashMap;
import java.util.Objects;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import org.jspecify.annotations.Nullable;
import org.springframework.amqp.rabbit.connection.Connection;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.connection.RoutingConnectionFactory;
import org.springframework.util.Assert;

/**
 * Publishes on channels of its own, so that the application's confirm and cache settings do not
 * apply. A channel carries one event at a time, so a returned message needs no matching.
 */
final class RabbitPublisher implements OutboxPublisher {
    private static final int PERSISTENT = 2;
    private static final int MAX_PROPERTY_BYTES = 255;
    /** Even a cut-off node confirms an unroutable event, which must not count as progress. */
    private static final boolean MANDATORY = true;

    private final OutboxProperties properties;
    private final ConnectionFactory factory;
    private final RabbitSilence silence;
    private final Deque<Channel> idle = new ConcurrentLinkedDeque<>();
    private final AtomicReference<@Nullable Semaphore> channels = new AtomicReference<>();
    private final Lock connecting = new ReentrantLock();
    private volatile @Nullable Connection connection;

    RabbitPublisher(OutboxProperties properties, Object factory) {
        this(properties, factory, new RabbitSilence(System::nanoTime));
    }

    RabbitPublisher(OutboxProperties properties, Object factory, RabbitSilence silence) {
        this.silence = silence;
        this.properties = properties;
        Assert.state(properties.connectionFactory() != null || !(factory instanceof RoutingConnectionFactory),
                "the outbox's relay selects no tenant, so a routing ConnectionFactory would send all events to its "
                        + "default target; name the bean to use in kvonce.outbox.connection-factory");
        // A resource alarm blocks a connection that publishes, including its acknowledgments.
        ConnectionFactory main = (ConnectionFactory) factory;
        this.factory = Objects.requireNonNullElse(main.getPublisherConnectionFactory(), main);
    }

    @Override
    public void publish(Event event) throws Exception {
        com.rabbitmq.client.Connection open = connect();
        Semaphore permits = permits(open.getChannelMax());
        permits.acquire();
        try {
            publish(event, takeChannel(open));
        } finally {
            permits.release();
        }
    }

    /** Dead letters and the application's templates share the connection, so half of its channels stay free. */
    private Semaphore permits(int channelMax) {
        return channels.updateAndGet(known ->
                known != null ? known : new Semaphore(channelMax == 0 ? Short.MAX_VALUE : Math.max(1, channelMax / 2)));
    }

    private void publish(Event event, Channel channel) throws Exception {
        RabbitConfirm confirm;
        try {
            confirm = silence.await(channel, RabbitConfirm.NO_TIMEOUT, open -> open.basicPublish(
                    properties.exchange(), event.topic(), MANDATORY, messageProperties(event),
                    event.body()));
        } catch (Exception e) {
            channel.abort(); // A late return would be attributed to the channel's next event.
            throw e;
        }
        idle.push(channel);
        if (confirm == RabbitConfirm.RETURNED && !properties.allowUnroutable()) {
            throw new IOException("RabbitMQ returned the event; declare and bind a queue, or set "
                    + "kvonce.outbox.allow-unroutable=true if events need no listener");
        } else if (confirm == RabbitConfirm.REJECTED) {
            throw new IOException("RabbitMQ rejected the event; check the queue and its length limit");
        }
    }

    private static AMQP.BasicProperties messageProperties(Event event) {
        var message = new AMQP.BasicProperties.Builder().messageId(event.key()).deliveryMode(PERSISTENT);
        event.headers().forEach((name, value) -> {
            if (name.equalsIgnoreCase("Content-Type") && value.getBytes(UTF_8).length <= MAX_PROPERTY_BYTES) {
                message.contentType(value);
            }
        });
        return message.headers(new HashMap<>(event.allHeaders())).build();
    }

    private Channel takeChannel(com.rabbitmq.client.Connection open) throws IOException {
        for (Channel channel = idle.poll(); channel != null; channel = idle.poll()) {
            if (channel.isOpen()) {
                return channel;
            }
        }
        Channel channel = open.createChannel();
        if (channel == null) {
            throw new IOException("the connection has no free channel; raise the broker's channel_max");
        }
        channel.confirmSelect();
        return channel;
    }

    private com.rabbitmq.client.Connection connect() throws InterruptedException {
        connecting.lockInterruptibly();
        try {
            Connection current = connection;
            if (current == null || !current.isOpen()) {
                disconnect();
                current = factory.createConnection();
                connection = current;
            }
            return Objects.requireNonNull(current.getDelegate(), "the connection to RabbitMQ is closed");
        } finally {
            connecting.unlock();
        }
    }

    /** Returns the connection to its factory, which closes it together with the idle channels. */
    @Override
    public void disconnect() {
        Connection current = connection;
        connection = null;
        if (current != null) {
            current.close();
        }
    }
}
