package io.kvonce.spring;

import java.util.concurrent.atomic.AtomicInteger;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.apache.kafka.clients.producer.Callback;
import org.apache.kafka.clients.producer.Producer;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.core.ProducerPostProcessor;
import org.springframework.kafka.core.RoutingKafkaTemplate;
import org.springframework.util.ClassUtils;

/**
 * Counts the Kafka sends that a {@link Once} method has not finished. It decorates the producers,
 * because a template has room for only one listener and one interceptor, which the application
 * may need.
 */
final class KafkaSends implements BeanPostProcessor {
    private final ObjectProvider<KvonceProperties> properties;

    KafkaSends(ObjectProvider<KvonceProperties> properties) {
        this.properties = properties;
    }

    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        // A template's factory need not be a bean. A routing template has no single factory.
        Object factory = bean instanceof KafkaTemplate<?, ?> template && !(bean instanceof RoutingKafkaTemplate)
                ? template.getProducerFactory() : bean;
        if (factory instanceof DefaultKafkaProducerFactory<?, ?> producers && properties.getObject().enabled()) {
            watch(producers);
        }
        return bean;
    }

    private static <K, V> void watch(DefaultKafkaProducerFactory<K, V> factory) {
        if (factory.getPostProcessors().stream().noneMatch(Decorator.class::isInstance)) {
            factory.addPostProcessor(new Decorator<>());
        }
    }

    private static final class Decorator<K, V> implements ProducerPostProcessor<K, V> {
        @Override
        @SuppressWarnings("unchecked")
        public Producer<K, V> apply(Producer<K, V> producer) {
            // The proxy needs Spring's classes, which the producer's own class loader may not see.
            ClassLoader loader = KafkaSends.class.getClassLoader();
            ProxyFactory proxy = new ProxyFactory(ClassUtils.getAllInterfacesForClass(producer.getClass(), loader));
            proxy.setTarget(producer);
            proxy.addAdvice(new SendCounter());
            return (Producer<K, V>) proxy.getProxy(loader);
        }
    }

    /** The advice of one producer. */
    private static final class SendCounter implements MethodInterceptor {
        /** A Kafka transaction finishes its sends when it commits, which {@link CommitHooks} reports. */
        private volatile boolean transactional;

        @Override
        public @Nullable Object invoke(MethodInvocation call) throws Throwable {
            String method = call.getMethod().getName();
            if (method.equals("initTransactions")) {
                transactional = true;
            }
            if (transactional || !method.equals("send")) {
                return call.proceed();
            }
            Delivery delivery = Delivery.CURRENT.get();
            boolean counted = delivery != null && delivery.countsSends;
            return counted ? count(call, delivery.unfinishedSends) : call.proceed();
        }

        /**
         * Kafka's own future would report an awaited send as unfinished, because it completes only
         * after the callback that completes the template's future.
         */
        private static @Nullable Object count(MethodInvocation send, AtomicInteger unfinished) throws Throwable {
            @Nullable Object[] arguments = send.getArguments();
            if (arguments.length != 2 || !(arguments[1] instanceof Callback callback)) {
                return send.proceed(); // A template always passes a callback.
            }
            arguments[1] = (Callback) (metadata, error) -> {
                unfinished.decrementAndGet();
                callback.onCompletion(metadata, error);
            };
            Object future = send.proceed();
            unfinished.incrementAndGet(); // A send that throws an exception never calls back.
            return future;
        }
    }
}
