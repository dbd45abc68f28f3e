package io.kvonce.spring;

import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationRegistry;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.beans.BeanWrapper;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.kafka.listener.DelegatingMessageListener;

/**
 * Keeps Spring's Kafka adapters from ending the container's observation. They would end it before
 * the starter has decided, and some attempts never reach them. Micrometer's own empty registry
 * cannot do this, because it still returns the thread's current observation.
 */
final class NoObservations implements ObservationRegistry {
    static void installIn(Object listener) {
        for (Object layer = listener; layer != null; layer = inner(layer)) {
            BeanWrapper adapter = new BeanWrapperImpl(layer);
            if (adapter.isWritableProperty("observationRegistry")) { // The adapters that have it differ by version.
                adapter.setPropertyValue("observationRegistry", new NoObservations());
            }
        }
    }

    private static @Nullable Object inner(Object layer) {
        Object target = AopProxyUtils.getSingletonTarget(layer);
        return target == null && layer instanceof DelegatingMessageListener<?> outer ? outer.getDelegate() : target;
    }

    @Override
    public @Nullable Observation getCurrentObservation() {
        return null;
    }

    @Override
    public Observation.@Nullable Scope getCurrentObservationScope() {
        return null;
    }

    @Override
    public void setCurrentObservationScope(Observation.@Nullable Scope scope) {
    }

    @Override
    public ObservationConfig observationConfig() {
        return NOOP.observationConfig();
    }
}
