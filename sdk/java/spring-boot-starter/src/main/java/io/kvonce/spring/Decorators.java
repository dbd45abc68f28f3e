package io.kvonce.spring;

import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.util.ClassUtils;

/** Wraps objects whose interfaces differ between the supported versions of their library. */
final class Decorators {
    /** A proxy needs Spring's classes, which the target's own class loader may not see. */
    private static final ClassLoader LOADER = Decorators.class.getClassLoader();

    private Decorators() {
    }

    /** Returns a proxy with all interfaces of the target, and any others that the advice implements. */
    @SuppressWarnings("unchecked")
    static <T> T wrap(T target, MethodInterceptor advice, Class<?>... others) {
        ProxyFactory proxy = new ProxyFactory(ClassUtils.getAllInterfacesForClass(target.getClass(), LOADER));
        for (Class<?> other : others) {
            proxy.addInterface(other);
        }
        proxy.setTarget(target);
        proxy.addAdvice(advice);
        return (T) proxy.getProxy(LOADER);
    }
}
