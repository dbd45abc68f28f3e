package io.kvonce.spring;

import java.util.List;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;
import org.springframework.context.SmartLifecycle;

/** The connection between a container and its listener, or the handlers of a class-level listener. */
interface Binding {
    /** Returns the dead-letter targets that do not exist, or throws if the broker cannot tell. */
    List<String> missingTargets() throws Exception;

    /** Offers each existing dead letter to the listener, and reports its outcome. */
    void replay(OnceListener owner, Consumer<String> outcomes) throws Exception;

    SmartLifecycle container();

    /** Whether Spring has stopped the container because of an error. */
    default boolean hasCrashed() {
        return false;
    }

    /** Returns why the running container receives nothing, if it knows. */
    default @Nullable String problem() {
        return null;
    }

    /** Releases the clients that the binding has opened. */
    default void close() {
    }
}
