package io.kvonce.spring;

import io.kvonce.GiveUp;
import io.kvonce.NotSent;
import java.lang.annotation.Annotation;
import java.lang.reflect.AnnotatedElement;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.core.MethodIntrospector;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.core.annotation.MergedAnnotations;
import org.springframework.util.ClassUtils;

/**
 * An annotated method, and the rules for its declaration.
 *
 * @param beanType the class of the bean, which may inherit the method
 * @param method the method
 * @param once its annotation
 * @param warned the problems that have been logged
 */
record OnceMethod(Class<?> beanType, Method method, Once once, Set<String> warned) {
    private static final Logger LOG = LoggerFactory.getLogger(OnceMethod.class);
    private static final Set<Class<?>> EXPLICIT = Set.of(GiveUp.class, RetryLater.class, NotSent.class);
    // Annotations are matched by name, because their libraries are optional.
    private static final Set<String> LISTENERS =
            Set.of("KafkaListener", "KafkaListeners", "RabbitListener", "RabbitListeners");
    private static final Set<String> HANDLERS = Set.of("KafkaHandler", "RabbitHandler");
    private static final Map<String, String> UNSAFE_ANNOTATIONS = Map.of(
            "Async", "returns before the work is done",
            "SendTo", "has no reply for a duplicate",
            "RetryableTopic", "reorders messages and dead-letters them during an outage",
            "Retryable", "repeats the method within one attempt",
            "Retry", "repeats the method within one attempt");
    private static final Set<String> UNSAFE_PARAMETERS =
            Set.of("org.springframework.kafka.support.Acknowledgment", "com.rabbitmq.client.Channel");

    OnceMethod(Class<?> beanType, Method method, Once once) {
        this(beanType, method, once, ConcurrentHashMap.newKeySet());
    }

    void require(boolean condition, String problem, String remedy) {
        if (!condition) {
            throw refusal(problem, remedy);
        }
    }

    /** Rejects a kind of listener that {@link Inbox} can serve. */
    void requireOrInbox(boolean condition, String problem, String remedy) {
        require(condition, problem, remedy + ", or replace @Once with the bean " + Inbox.class.getName());
    }

    void warnOnce(String problem, String remedy) {
        if (warned.add(problem)) {
            LOG.warn("@Once method {}: {}; {}", ClassUtils.getQualifiedMethodName(method), problem, remedy);
        }
    }

    void warnOfErrorHandling(String replaced) {
        warnOnce("the starter's retries and dead letters replace " + replaced, "list final exceptions in giveUpOn and "
                + "outages in waitOn, and move recovery code to a listener for DeadLetterEvent, which must "
                + "select any tenant itself");
    }

    OnceConfigurationException refusal(String problem, String remedy) {
        return new OnceConfigurationException(method, problem, remedy);
    }

    void check() {
        require((method.getModifiers() & (Modifier.PRIVATE | Modifier.FINAL | Modifier.STATIC)) == 0
                && !Modifier.isFinal(beanType.getModifiers()), "a proxy cannot intercept it",
                "make it a public instance method, and remove final from it and its class");
        require(annotations(method).anyMatch(LISTENERS::contains)
                || isHandler(method) && annotations(beanType).anyMatch(LISTENERS::contains), "it is not a listener",
                "put @KafkaListener or @RabbitListener on the method, or on the class of a handler");
        Stream.concat(annotations(method), annotations(beanType)).forEach(name ->
                requireOrInbox(!UNSAFE_ANNOTATIONS.containsKey(name),
                        "@" + name + " " + UNSAFE_ANNOTATIONS.get(name), "remove that annotation"));
        // This also covers Kotlin's suspending functions, which return Object.
        requireOrInbox(method.getReturnType() == void.class, "it returns a reply or unfinished work",
                "finish the work in the method, and return void");
        for (Class<?> type : method.getParameterTypes()) {
            requireOrInbox(!UNSAFE_PARAMETERS.contains(type.getName()), "it could acknowledge before the commit",
                    "remove the " + type.getSimpleName() + " parameter");
        }
        require(once.entity().isEmpty() == once.sequence().isEmpty(), "entity and sequence need each other",
                "set both or neither");
        require(Stream.of(once.giveUpOn()).noneMatch(List.of(once.waitOn())::contains),
                "an exception is in both giveUpOn and waitOn", "choose one");
    }

    static boolean isHandler(Method method) {
        return annotations(method).anyMatch(HANDLERS::contains);
    }

    /** Checks the handlers that share this method's container, and therefore its retries and replays. */
    void checkOtherHandlers(Class<? extends Annotation> handler) {
        MethodIntrospector.MetadataLookup<Annotation> lookup = m -> AnnotationUtils.findAnnotation(m, handler);
        MethodIntrospector.selectMethods(beanType, lookup).forEach((other, annotation) -> {
            if (!AnnotatedElementUtils.hasAnnotation(other, Once.class)) {
                require(Boolean.TRUE.equals(AnnotationUtils.getValue(annotation, "isDefault"))
                        && other.getReturnType() == void.class, "a retry could repeat the handler " + other.getName(),
                        "add @Once to every handler except a default one that returns void");
                warnOnce("the default handler " + other.getName() + " is not deduplicated, so a replay skips it",
                        "add @Once to it if it has an effect");
            }
        });
    }

    /** Classifies an exception of the method. */
    Failure classify(Throwable error) {
        for (Throwable cause : Failure.causes(error instanceof Failure ? null : error).toList()) {
            for (Class<?> type = cause.getClass(); type != null; type = type.getSuperclass()) {
                boolean waits = List.of(once.waitOn()).contains(type);
                if (waits || List.of(once.giveUpOn()).contains(type)) {
                    return new Failure(waits ? Failure.Kind.WAIT : Failure.Kind.REJECT, Failure.HANDLER_FAILED,
                            "the listener failed", error);
                } else if (EXPLICIT.contains(type)) {
                    return Failure.ofHandler(error);
                }
            }
        }
        return Failure.ofHandler(error);
    }

    private static Stream<String> annotations(AnnotatedElement element) {
        return MergedAnnotations.from(element, MergedAnnotations.SearchStrategy.TYPE_HIERARCHY).stream()
                .map(annotation -> annotation.getType().getSimpleName());
    }
}
