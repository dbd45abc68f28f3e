package io.kvonce.spring;

import com.rabbitmq.client.Channel;
import java.util.concurrent.CompletableFuture;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.amqp.rabbit.connection.ChannelProxy;
import org.springframework.amqp.rabbit.connection.RabbitUtils;

/**
 * The advice of a template's channel, which reports each send to {@link Sends}. A template returns
 * its channel to Spring's cache after each call. The cache, or the channel's next user, could close
 * it and lose the confirmations, so the return waits for them.
 */
final class RabbitSender implements MethodInterceptor {
    private final Channel cached;
    private @Nullable RabbitResponses responses;

    RabbitSender(Channel cached) {
        this.cached = cached;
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
        if (responses != null) {
            if (sends != null) {
                sends.awaitEarly(responses.finished());
            }
            responses.detach();
            responses = null;
        }
        return call.proceed();
    }
}
