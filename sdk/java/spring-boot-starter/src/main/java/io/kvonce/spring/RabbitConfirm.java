package io.kvonce.spring;

import com.rabbitmq.client.Channel;
import com.rabbitmq.client.ConfirmListener;
import com.rabbitmq.client.ReturnListener;
import java.util.concurrent.atomic.AtomicReference;
import org.springframework.util.function.ThrowingConsumer;

/** The broker's response to the only message that is in flight on a channel in confirm mode. */
enum RabbitConfirm {
    STORED, RETURNED, REJECTED;

    static final long NO_TIMEOUT = 0;

    /** After an exception, the caller must close the channel, because the response may still arrive. */
    static RabbitConfirm await(Channel channel, long timeoutMillis, ThrowingConsumer<Channel> publish)
            throws Exception {
        AtomicReference<RabbitConfirm> response = new AtomicReference<>(STORED);
        // The broker also confirms an unroutable message, but only after returning it.
        ReturnListener returns = channel.addReturnListener(message -> response.set(RETURNED));
        ConfirmListener confirms =
                channel.addConfirmListener((tag, multiple) -> { }, (tag, multiple) -> response.set(REJECTED));
        publish.acceptWithException(channel);
        // The result is unreliable: the client settles a message before it records the rejection, so
        // it can report that rejection for the next message instead. It calls listeners before both.
        channel.waitForConfirms(timeoutMillis);
        channel.removeReturnListener(returns);
        channel.removeConfirmListener(confirms);
        return response.get();
    }
}
