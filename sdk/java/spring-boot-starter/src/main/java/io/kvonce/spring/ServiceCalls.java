package io.kvonce.spring;

import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The services that a listener without {@code @Transactional} calls. Each had its own transaction
 * before the starter supplied one, so with JPA, each expects a flush at its end and no cached
 * entities at its start.
 */
final class ServiceCalls {
    /**
     * What became of the changes to detached entities, from best to worst. A saved change is unknown,
     * because saving may have overwritten that of a service.
     */
    enum Changes { NONE, UNKNOWN, LOST }

    /** The persistence context of the listener's transaction. */
    interface Entities {
        int count();

        void flush();

        boolean isDirty();

        void clear();

        void recordCopies();

        /** Call this once, after the listener has returned. */
        Changes detachedChanges(boolean shared);
    }

    private final OnceMethod method;
    private final @Nullable Entities entities;
    private int depth;
    private String current = "";
    private boolean wrote;
    private boolean readOnly;
    private boolean startedEmpty;
    private int hooks;
    /** The size of the context after the last call, if only that call can have seen its entities. */
    private int unshared;
    /** Whether any call can have exchanged entities with the listener. */
    private boolean shared;
    /** Whether another transaction has followed a service. */
    private boolean separate;

    ServiceCalls(OnceMethod method, @Nullable Entities entities) {
        this.method = method;
        this.entities = entities;
    }

    void noteOwnTransaction(String service) {
        separate |= !current.isEmpty();
        if (depth == 0 && wrote) {
            method.warnOnce(service + " leaves the listener's transaction, so it cannot see the changes of earlier "
                    + "services, and would wait forever for their locks", "call it first, or let it join");
        }
    }

    void enter(String service, TransactionDefinition wanted) {
        if (depth++ > 0) {
            return;
        }
        current = service;
        readOnly = wanted.isReadOnly();
        wrote |= !readOnly;
        int cached = entities == null ? 0 : entities.count();
        startedEmpty = cached == 0 || cached == unshared;
        if (entities != null && cached > 0 && startedEmpty) {
            entities.flush();
            try {
                entities.recordCopies();
            } catch (LinkageError | ClassCastException e) {
                warnOfMissingGuard(e);
            }
            entities.clear();
        } else if (!startedEmpty && !readOnly) {
            // Clearing would lose the listener's changes to the entities that it holds.
            method.warnOnce(service + " sees the JPA entities that earlier calls have loaded, which can be stale even "
                    + "after it locks them", "return plain values from those calls, or lock at the first read; "
                    + "if it needs no fresh data, add @Transactional to the listener");
        }
        unshared = 0;
        hooks = hookCount();
    }

    void leave() {
        depth--;
    }

    /** Precedes {@link #leave} if the call has succeeded. */
    void complete(@Nullable Object[] arguments, @Nullable Object result) {
        if (depth == 1 && entities != null) {
            if (!readOnly) {
                entities.flush();
            } else if (startedEmpty && entities.isDirty()) {
                method.warnOnce(current + " is readOnly, but its changes to entities are stored, because it joins the "
                        + "listener's transaction", "change a copy of the entity");
            }
            // An event for a later hook can hold entities too.
            boolean isolated = startedEmpty && hooks == hookCount() && PlainValues.isPlain(result)
                    && Stream.of(arguments).allMatch(PlainValues::isPlain);
            unshared = isolated ? entities.count() : 0;
            shared |= !isolated;
        }
    }

    /** Checks the entities that seemed unshared, and were therefore detached. */
    Changes detachedChanges() {
        try {
            Changes changes = entities == null ? Changes.NONE : entities.detachedChanges(shared);
            // A snapshot can hide what another transaction has saved, and a hook can still save it.
            return changes == Changes.LOST && (separate || CommitHooks.exist()) ? Changes.UNKNOWN : changes;
        } catch (LinkageError | ClassCastException e) {
            warnOfMissingGuard(e);
            return Changes.NONE;
        }
    }

    private void warnOfMissingGuard(Throwable cause) {
        method.warnOnce("the starter cannot notice unsaved changes to detached entities with this version of Hibernate",
                "save every change, or upgrade the starter (" + cause + ")");
    }

    private static int hookCount() {
        return TransactionSynchronizationManager.isSynchronizationActive()
                ? TransactionSynchronizationManager.getSynchronizations().size() : 0;
    }
}
