package io.kvonce.spring;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.FactoryBean;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.context.annotation.Condition;
import org.springframework.context.annotation.ConditionContext;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotatedTypeMetadata;
import org.springframework.util.ClassUtils;

/** Creates the health indicator. It uses reflection, because Boot 4 has moved the interface. */
final class HealthFactory implements FactoryBean<Object> {
    private static final ClassLoader LOADER = HealthFactory.class.getClassLoader();
    private static final @Nullable Class<?> INDICATOR =
            Stream.of("org.springframework.boot.health.contributor", "org.springframework.boot.actuate.health")
                    .map(name -> name + ".HealthIndicator").filter(name -> ClassUtils.isPresent(name, LOADER))
                    .findFirst().map(name -> ClassUtils.resolveClassName(name, LOADER)).orElse(null);

    private final ObjectProvider<Listeners> listeners;

    HealthFactory(ObjectProvider<Listeners> listeners) {
        this.listeners = listeners;
    }

    static final class Enabled implements Condition {
        @Override
        public boolean matches(ConditionContext context, AnnotatedTypeMetadata metadata) {
            Environment environment = context.getEnvironment();
            return INDICATOR != null && environment.getProperty("management.health.kvonce.enabled", Boolean.class,
                    environment.getProperty("management.health.defaults.enabled", Boolean.class, true));
        }
    }

    @Override
    public Class<?> getObjectType() {
        return Objects.requireNonNull(INDICATOR);
    }

    @Override
    public Object getObject() {
        return Proxy.newProxyInstance(LOADER, new Class<?>[] {getObjectType()}, (proxy, method, arguments) -> {
            if (method.getDeclaringClass() == Object.class) {
                return method.getName().equals("equals") ? proxy == arguments[0] : method.invoke(this);
            }
            return method.isDefault()
                    ? InvocationHandler.invokeDefault(proxy, method, arguments) : health(method.getReturnType());
        });
    }

    /** One blocked message must not take the instance out of its load balancer, so it is only a detail. */
    private Object health(Class<?> type) throws ReflectiveOperationException {
        Map<String, String> problems = new TreeMap<>();
        boolean stopped = false;
        for (OnceListener listener : listeners.getObject().all()) {
            problems.computeIfAbsent(listener.consumer, name -> listener.problem());
            stopped |= listener.stopReason() != null;
        }
        Object builder = type.getMethod(stopped ? "down" : "up").invoke(null);
        builder.getClass().getMethod("withDetails", Map.class).invoke(builder, problems);
        return builder.getClass().getMethod("build").invoke(builder);
    }
}
