package io.kvonce.spring;

import com.rabbitmq.client.Channel;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.amqp.AmqpException;
import org.springframework.amqp.rabbit.connection.ChannelProxy;
import org.springframework.amqp.rabbit.connection.Connection;
import org.springframework.amqp.rabbit.connection.RabbitUtils;

/**
 * The advice of a template's channel, which reports each send to {@link Sends}. A template closes
 * its channel after each send. Spring's cache could then close it for good, which would lose the
 * confirmation, so the thread keeps the channel for its further sends.
 */
final class RabbitSender implements MethodInterceptor, Sends.Borrowed {
    private static final Logger LOG = LoggerFactory.getLogger(RabbitSender.class);

    private final Connection connection;
    private final Channel cached;
    private final Channel proxy;
    private @Nullable RabbitResponses responses;

    private RabbitSender(Connection connection) {
        this.connection = connection;
        cached = connection.createChannel(false);
        proxy = Decorators.wrap(cached, this);
    }

    static Channel channel(Sends sends, Connection connection) {
        if (sends.take(connection) instanceof RabbitSender kept) {
            if (kept.cached.isOpen()) {
                return kept.proxy;
            }
            kept.giveBack();
        }
        return new RabbitSender(connection).proxy;
    }

    @Override
    public @Nullable Object invoke(MethodInvocation call) throws Throwable {
        Sends sends = Sends.current();
        return switch (call.getMethod().getName()) {
            // A consumer of replies keeps its channel beyond the attempt that has opened it.
            case "basicPublish" -> sends == null ? call.proceed() : publish(call, sends);
            case "close" -> close(call, sends);
            default -> call.proceed();
        };
    }

    private @Nullable Object publish(MethodInvocation call, Sends sends) throws Throwable {
        if (cached.getNextPublishSeqNo() == 0) {
            cached.confirmSelect();
        }
        // Spring replaces the target after an error, and the numbers then begin again.
        Channel target = cached instanceof ChannelProxy spring ? spring.getTargetChannel() : cached;
        if (responses == null || responses.channel != target) {
            responses = new RabbitResponses(target);
        }
        CompletableFuture<Void> response = sends.add();
        responses.expect(response);
        try {
            return call.proceed();
        } catch (Throwable e) {
            response.complete(null); // The caller gets this failure, and may handle it.
            // The client may have used up a number that the broker has not seen.
            RabbitUtils.setPhysicalCloseRequired(cached, true);
            throw e;
        }
    }

    private @Nullable Object close(MethodInvocation call, @Nullable Sends sends) throws Throwable {
        if (sends != null && responses != null && responses.areDue()) {
            if (!RabbitUtils.isPhysicalCloseRequired()) {
                sends.keep(connection, this);
                return null;
            }
            // The template's invoke demands that. A send that is still unconfirmed afterwards fails.
            long limit = Sends.LIMIT_IN_TRANSACTION.toMillis();
            responses.finished().completeOnTimeout(null, limit, TimeUnit.MILLISECONDS).join();
        }
        stopListening();
        return call.proceed();
    }

    @Override
    public void giveBack() {
        stopListening();
        try {
            RabbitUtils.closeChannel(cached);
        } catch (AmqpException e) {
            LOG.debug("Cannot close a channel", e); // This must not fail a message that is applied.
        }
    }

    private void stopListening() {
        if (responses != null) {
            responses.detach();
            responses = null;
        }
    }
}
