package io.kvonce.spring;

import java.util.List;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Notices the exceptions of follow-ups in {@code afterCompletion}, which Spring only logs. Event
 * listeners run there, and so does the commit of a transactional {@code RabbitTemplate}. Register it
 * after all other hooks, so that its {@code afterCommit} is the last call before that phase.
 */
final class FollowUpErrors implements TransactionSynchronization {
    private static final String RABBIT_PACKAGE = "org.springframework.amqp.rabbit.";

    private final Delivery delivery;

    FollowUpErrors(Delivery delivery) {
        this.delivery = delivery;
    }

    /** Spring reads the list of hooks again for {@code afterCompletion}, and then finds the wrappers. */
    @Override
    public void afterCommit() {
        List<TransactionSynchronization> hooks = TransactionSynchronizationManager.getSynchronizations();
        TransactionSynchronizationManager.clearSynchronization();
        TransactionSynchronizationManager.initSynchronization();
        for (TransactionSynchronization hook : hooks) {
            TransactionSynchronizationManager.registerSynchronization(
                    CommitHooks.isFollowUp(hook) ? new Watched(hook) : hook);
        }
    }

    private final class Watched implements TransactionSynchronization {
        private final TransactionSynchronization hook;

        Watched(TransactionSynchronization hook) {
            this.hook = hook;
        }

        @Override
        public int getOrder() {
            return hook.getOrder();
        }

        @Override
        public void afterCompletion(int status) {
            try {
                if (hook.getClass().getName().startsWith(RABBIT_PACKAGE)) {
                    RabbitCommit.require(() -> hook.afterCompletion(status));
                } else {
                    hook.afterCompletion(status);
                }
            } catch (RuntimeException | Error e) {
                delivery.followUpError = e;
                throw e;
            }
        }
    }
}
