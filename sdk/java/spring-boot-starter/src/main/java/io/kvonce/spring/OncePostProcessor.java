package io.kvonce.spring;

import java.lang.reflect.Method;
import java.util.Map;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.Advisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.support.AopUtils;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.aop.support.StaticMethodMatcherPointcut;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.support.AbstractBeanDefinition;
import org.springframework.core.MethodIntrospector;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Finds the {@link Once} methods, and surrounds all their other advice with the inbox. */
final class OncePostProcessor implements BeanPostProcessor, Ordered {
    private final ObjectProvider<Listeners> listeners;

    OncePostProcessor(ObjectProvider<Listeners> listeners) {
        this.listeners = listeners;
    }

    /** Runs after transaction proxies are made, and before the listener annotations are read. */
    @Override
    public int getOrder() {
        return LOWEST_PRECEDENCE - 1;
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        Class<?> type = ClassUtils.getUserClass(AopUtils.getTargetClass(bean));
        Map<Method, Once> methods = methods(type);
        if (methods.isEmpty() || !listeners.getObject().enabled()) {
            return bean;
        }
        ProxyFactory factory = new ProxyFactory(bean);
        factory.setProxyTargetClass(true);
        Advised advised = bean instanceof Advised existing ? existing : factory;
        methods.forEach((method, once) -> {
            OnceListener listener = listeners.getObject().add(new OnceMethod(type, method, once));
            advised.addAdvisor(0, advisor(method, listener::intercept));
            advised.addAdvisor(advisor(method, Delivery::observe));
        });
        MethodIntrospector.selectMethods(type, (ReflectionUtils.MethodFilter) OnceMethod::isHandler).stream()
                .filter(m -> !methods.containsKey(m))
                .forEach(handler -> advised.addAdvisor(0, advisor(handler, Delivery::skipInReplay)));
        return bean instanceof Advised ? bean : factory.getProxy(type.getClassLoader());
    }

    private static Map<Method, Once> methods(Class<?> type) {
        MethodIntrospector.MetadataLookup<Once> lookup = m -> AnnotatedElementUtils.findMergedAnnotation(m, Once.class);
        return MethodIntrospector.selectMethods(type, lookup);
    }

    /** Nothing asks for a lazy listener, or for the RabbitAdmin that declares its dead-letter queue. */
    static boolean mustBeEager(Class<?> type) {
        try {
            return type.getSimpleName().matches("(Amqp|Rabbit)Admin") || !methods(type).isEmpty();
        } catch (IllegalStateException | LinkageError e) {
            return false; // The class refers to a missing library, and may never be instantiated.
        }
    }

    private static Advisor advisor(Method method, MethodInterceptor advice) {
        return new DefaultPointcutAdvisor(new StaticMethodMatcherPointcut() {
            @Override
            public boolean matches(Method candidate, Class<?> type) {
                return AopUtils.getMostSpecificMethod(candidate, type).equals(method);
            }
        }, advice);
    }

    /** Replaces Spring's endpoint registry, the one place that sees both a method and its container. */
    static BeanFactoryPostProcessor replaceRegistry(String name, Class<?> subclass) {
        return beans -> {
            if (beans.containsBeanDefinition(name)
                    && beans.getBeanDefinition(name) instanceof AbstractBeanDefinition definition
                    && subclass.getSuperclass().getName().equals(definition.getBeanClassName())) {
                definition.setBeanClass(subclass);
            }
        };
    }
}
