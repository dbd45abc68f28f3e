package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.kvonce.Event;
import io.micrometer.tracing.TraceContext;
import io.micrometer.tracing.Tracer;
import io.micrometer.tracing.propagation.Propagator;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.Predicate;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.slf4j.LoggerFactory;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.util.function.SingletonSupplier;

/** Copies the current trace context into an event's headers. Its values come from remote callers. */
final class OutboxTracing {
    private static final int MAX_HEADERS_BYTES = 8 << 10;
    private static final Predicate<String> IDENTIFIES_TRACE =
            Pattern.compile("(?i)traceparent|b3|x-b3-.*").asMatchPredicate();

    private final Supplier<Tracer> tracer;
    private final Supplier<Propagator> propagator;

    OutboxTracing(BeanFactory beans) {
        tracer = SingletonSupplier.of(() -> beans.getBeanProvider(Tracer.class).getIfUnique(() -> Tracer.NOOP));
        propagator = SingletonSupplier.of(
                () -> beans.getBeanProvider(Propagator.class).getIfUnique(() -> Propagator.NOOP));
    }

    /** Returns the copies to try: one with the whole context, and one with only the trace's identity. */
    List<Event> copies(Event event) {
        if (event.headers().keySet().stream().anyMatch(IDENTIFIES_TRACE)) {
            return List.of();
        }
        Map<String, String> all = currentContext();
        all.keySet().removeIf(name -> event.headers().keySet().stream().anyMatch(name::equalsIgnoreCase));
        Map<String, String> identity = new TreeMap<>(all);
        identity.keySet().removeIf(IDENTIFIES_TRACE.negate());
        return Stream.of(all, identity).filter(added -> !added.isEmpty()).map(added -> {
            added.putAll(event.headers());
            return event.withHeaders(added);
        }).filter(OutboxTracing::fits).toList();
    }

    /** Above the limit, the client would drop the caller's own baggage. */
    private static boolean fits(Event event) {
        return event.headers().entrySet().stream().mapToInt(h -> (h.getKey() + h.getValue()).getBytes(UTF_8).length)
                .sum() <= MAX_HEADERS_BYTES;
    }

    private Map<String, String> currentContext() {
        Map<String, String> headers = new TreeMap<>();
        try {
            TraceContext current = tracer.get().currentTraceContext().context();
            if (current != null) {
                propagator.get().inject(current, headers, (carrier, name, value) -> headers.put(name, value));
            }
        } catch (RuntimeException e) {
            LoggerFactory.getLogger(Outbox.class).debug("Cannot add the trace context to an event", e);
        }
        headers.values().removeIf(value -> value == null || value.isEmpty());
        return headers;
    }
}
