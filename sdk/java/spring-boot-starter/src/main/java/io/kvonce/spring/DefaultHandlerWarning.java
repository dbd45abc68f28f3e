package io.kvonce.spring;

import java.util.List;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.kafka.config.KafkaListenerEndpointRegistry;
import org.springframework.kafka.listener.AbstractMessageListenerContainer;
import org.springframework.kafka.listener.MessageListenerContainer;
import org.springframework.kafka.support.KafkaUtils;

/** Warns if a Kafka listener calls the {@link Inbox} while its container has no error handler of its own. */
final class DefaultHandlerWarning implements Inbox.ListenerCheck {
    private static final Logger LOG = LoggerFactory.getLogger(DefaultHandlerWarning.class);

    private final ObjectProvider<KafkaListenerEndpointRegistry> registries;
    private final ThreadLocal<Boolean> checked = ThreadLocal.withInitial(() -> false);

    DefaultHandlerWarning(ObjectProvider<KafkaListenerEndpointRegistry> registries) {
        this.registries = registries;
    }

    @Override
    public void run() {
        String group = KafkaUtils.getConsumerGroupId();
        if (group == null || checked.get()) {
            return;
        }
        checked.set(true);
        List<MessageListenerContainer> candidates = candidates(group);
        if (!candidates.isEmpty() && candidates.stream().allMatch(DefaultHandlerWarning::hasDefaultHandler)) {
            LOG.warn("A Kafka listener of group {} calls Inbox.once with Spring's default error handler, which drops "
                    + "a record after 10 attempts, even in a database outage; use a recipe from "
                    + "docs/sql/spring.md#use-the-inbox-bean", group);
        }
    }

    /** Listeners can share a group. A thread has the name of its container, unless an executor names it. */
    private List<MessageListenerContainer> candidates(String group) {
        List<MessageListenerContainer> members = registries.stream()
                .flatMap(registry -> registry.getListenerContainers().stream())
                .filter(container -> group.equals(container.getGroupId())).toList();
        List<MessageListenerContainer> named = members.stream()
                .filter(container -> Thread.currentThread().getName().startsWith(container.getListenerId() + "-"))
                .toList();
        return named.isEmpty() ? members : named;
    }

    /** A container with transactions uses an AfterRollbackProcessor instead, which is not public. */
    private static boolean hasDefaultHandler(MessageListenerContainer container) {
        return container instanceof AbstractMessageListenerContainer<?, ?> standard
                && standard.getCommonErrorHandler() == null
                && standard.getContainerProperties().getKafkaAwareTransactionManager() == null;
    }
}
