package io.kvonce;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/** The process's current registration for each scope. */
final class SharedRegistrations {
    private static final Map<Scope, SharedRegistration> CURRENT = new ConcurrentHashMap<>();

    private SharedRegistrations() {}

    /** Returns the registration for a new write. The cluster may not have it yet. */
    static SharedRegistration current(Scope scope) {
        SharedRegistration registration = CURRENT.get(scope);
        return registration != null && registration.isUsable() ? registration : replace(scope);
    }

    private static synchronized SharedRegistration replace(Scope scope) {
        CURRENT.values().removeIf(registration -> !registration.isUsable());
        return CURRENT.computeIfAbsent(scope, key -> new SharedRegistration());
    }
}
