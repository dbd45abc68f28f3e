package io.kvonce.spring;

import java.lang.reflect.Field;
import java.lang.reflect.Method;
import org.jspecify.annotations.Nullable;
import org.springframework.util.ReflectionUtils;

/**
 * Reaches the parts of Spring that are not public. Each member is first used or checked at startup,
 * so that a version of Spring that lacks it fails there, and not under load.
 */
final class Internals {
    private Internals() {
    }

    /** Returns a protected method, which Spring keeps stable for subclasses. */
    static Method method(Class<?> type, String name, Class<?>... parameters) {
        Method method = ReflectionUtils.findMethod(type, name, parameters);
        if (method == null) {
            throw unsupported(type, name);
        }
        ReflectionUtils.makeAccessible(method);
        return method;
    }

    @SuppressWarnings("unchecked")
    static <T> @Nullable T call(Object owner, String getter) {
        return (T) ReflectionUtils.invokeMethod(method(owner.getClass(), getter), owner);
    }

    /** Reads a setting that has no getter at all. */
    @SuppressWarnings("unchecked")
    static <T> @Nullable T field(Object owner, String name) {
        return (T) ReflectionUtils.getField(requireField(owner.getClass(), name), owner);
    }

    static void setField(Object owner, String name, Object value) {
        ReflectionUtils.setField(requireField(owner.getClass(), name), owner, value);
    }

    static Field requireField(Class<?> type, String name) {
        Field field = ReflectionUtils.findField(type, name);
        if (field == null) {
            throw unsupported(type, name);
        }
        ReflectionUtils.makeAccessible(field);
        return field;
    }

    private static IllegalStateException unsupported(Class<?> type, String member) {
        return new IllegalStateException("the kvonce starter does not support this version of Spring, because "
                + type.getName() + " has no member " + member + "; use Spring Boot 3.5 or 4, or upgrade the starter");
    }
}
