package io.kvonce.spring;

import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.BeanFactoryAware;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableBeanFactory;
import org.springframework.util.ReflectionUtils;

/** Finds a broker's templates and factories, among the beans and in their fields. */
abstract class SenderInstaller implements BeanPostProcessor, BeanFactoryAware {
    private final ObjectProvider<KvonceProperties> properties;
    private final List<Class<?>> senderTypes;
    private ConfigurableBeanFactory beans;

    SenderInstaller(ObjectProvider<KvonceProperties> properties, Class<?>... senderTypes) {
        this.properties = properties;
        this.senderTypes = List.of(senderTypes);
    }

    @Override
    public final void setBeanFactory(BeanFactory factory) {
        beans = (ConfigurableBeanFactory) factory;
    }

    /** Makes the sender report to {@link Sends}. It can be called several times for one sender. */
    abstract void watch(Object sender);

    /** A bean can send during its initialization, which creates a producer. */
    @Override
    public final Object postProcessBeforeInitialization(Object bean, String name) {
        offer(bean);
        offerFields(bean, name);
        return bean;
    }

    /** A bean can also create its template during its initialization. */
    @Override
    public final Object postProcessAfterInitialization(Object bean, String name) {
        offerFields(Objects.requireNonNullElse(AopProxyUtils.getSingletonTarget(bean), bean), name);
        return bean;
    }

    private void offerFields(Object bean, String name) {
        for (Field field : senderFields(bean.getClass())) {
            Object sender = ReflectionUtils.getField(field, bean);
            if (!isInjected(sender, name)) {
                offer(sender);
            }
        }
    }

    /** An injected bean has been offered when it was created. A call could resolve a lazy one, or disturb a mock. */
    private boolean isInjected(@Nullable Object sender, String ownerName) {
        return AopUtils.isAopProxy(sender) || Stream.of(beans.getDependenciesForBean(ownerName))
                .anyMatch(name -> beans.containsSingleton(name) && beans.getSingleton(name) == sender);
    }

    /** Spring's own classes get their senders from beans, and their fields are not ours to read. */
    private List<Field> senderFields(Class<?> type) {
        List<Field> found = new ArrayList<>();
        try {
            ReflectionUtils.doWithFields(type, found::add, field -> isSender(field.getType())
                    && !field.getDeclaringClass().getName().startsWith("org.springframework.")
                    && field.trySetAccessible());
        } catch (IllegalStateException e) {
            return List.of(); // A library's class can have fields of types that are not on the class path.
        }
        return found;
    }

    private void offer(@Nullable Object candidate) {
        if (candidate != null && isSender(candidate.getClass()) && properties.getObject().enabled()) {
            watch(candidate);
        }
    }

    private boolean isSender(Class<?> type) {
        return senderTypes.stream().anyMatch(sender -> sender.isAssignableFrom(type));
    }
}
