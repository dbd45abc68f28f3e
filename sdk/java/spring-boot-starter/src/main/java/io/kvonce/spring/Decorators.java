package io.kvonce.spring;

import java.lang.reflect.AccessibleObject;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.support.AopUtils;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Wraps objects whose interfaces differ between the supported versions of their library. Spring's
 * {@code ProxyFactory} looks up the advice for every call, which slows a busy producer measurably.
 */
final class Decorators {
    /** A proxy can need the starter's classes, which the target's own class loader may not see. */
    private static final ClassLoader LOADER = Decorators.class.getClassLoader();
    private static final Object[] NO_ARGUMENTS = {};

    private Decorators() {
    }

    /** Returns a proxy with all interfaces of the target, and any others that the advice implements. */
    @SuppressWarnings("unchecked")
    static <T> T wrap(T target, MethodInterceptor advice, Class<?>... others) {
        Set<Class<?>> interfaces = new LinkedHashSet<>(List.of(others));
        interfaces.addAll(ClassUtils.getAllInterfacesForClassAsSet(target.getClass(), LOADER));
        InvocationHandler handler = (proxy, method, arguments) -> {
            if (ReflectionUtils.isEqualsMethod(method)) {
                return proxy == arguments[0];
            }
            return advice.invoke(new Call(target, method, arguments == null ? NO_ARGUMENTS : arguments));
        };
        return (T) Proxy.newProxyInstance(LOADER, ClassUtils.toClassArray(interfaces), handler);
    }

    private record Call(Object target, Method method, Object[] arguments) implements MethodInvocation {
        @Override
        public @Nullable Object proceed() throws Throwable {
            return AopUtils.invokeJoinpointUsingReflection(target, method, arguments);
        }

        @Override
        public Method getMethod() {
            return method;
        }

        @Override
        public Object[] getArguments() {
            return arguments;
        }

        @Override
        public Object getThis() {
            return target;
        }

        @Override
        public AccessibleObject getStaticPart() {
            return method;
        }
    }
}
