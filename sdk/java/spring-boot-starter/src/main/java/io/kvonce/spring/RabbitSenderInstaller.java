package io.kvonce.spring;

import com.rabbitmq.client.Channel;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.amqp.core.AmqpTemplate;
import org.springframework.amqp.rabbit.connection.Connection;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.connection.RoutingConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.core.InfrastructureProxy;

/**
 * Gives the application's templates a {@link RabbitSender} as their channel, while their thread has
 * {@link Sends}. It wraps their connection factory, because no hook of a template shows the channel.
 */
final class RabbitSenderInstaller extends SenderInstaller implements SmartInitializingSingleton {
    /** Startup code often casts a template's factory, or builds other beans on it, so it sees the original. */
    private final Queue<RabbitTemplate> unwrapped = new ConcurrentLinkedQueue<>();
    private volatile boolean started;

    RabbitSenderInstaller(ObjectProvider<KvonceProperties> properties) {
        super(properties, AmqpTemplate.class);
    }

    /** Marks a wrapped factory. Spring binds a transaction's resources to the original. */
    interface Wrapped extends InfrastructureProxy { }

    @Override
    void watch(Object sender) {
        if (sender instanceof RabbitTemplate template) {
            unwrapped.add(template);
        }
        if (started) {
            wrapTemplates();
        }
    }

    @Override
    public void afterSingletonsInstantiated() {
        started = true;
        wrapTemplates();
    }

    private void wrapTemplates() {
        for (RabbitTemplate template = unwrapped.poll(); template != null; template = unwrapped.poll()) {
            if (template.getConnectionFactory() != null) {
                template.setConnectionFactory(wrap(template.getConnectionFactory()));
            }
        }
    }

    /** A router must keep its identity, because applications bind their lookup keys to it. */
    private static ConnectionFactory wrap(ConnectionFactory factory) {
        if (factory instanceof Wrapped || factory instanceof RoutingConnectionFactory) {
            return factory;
        }
        return Decorators.wrap(factory, new FactoryAdvice(factory), Wrapped.class);
    }

    private static final class FactoryAdvice implements MethodInterceptor {
        private final ConnectionFactory factory;
        /** A template keeps a reply channel for each factory, so each needs a single wrapper. */
        private final Map<ConnectionFactory, ConnectionFactory> publisherWrappers = new ConcurrentHashMap<>();

        FactoryAdvice(ConnectionFactory factory) {
            this.factory = factory;
        }

        @Override
        public @Nullable Object invoke(MethodInvocation call) throws Throwable {
            if (call.getMethod().getDeclaringClass() == InfrastructureProxy.class) {
                return factory;
            }
            Object result = call.proceed();
            if (Sends.current() == null) {
                return result;
            }
            if (result instanceof Connection connection) {
                return Decorators.wrap(connection, RabbitSenderInstaller::wrapChannel);
            }
            if (result instanceof ConnectionFactory publisherFactory) {
                return publisherWrappers.computeIfAbsent(publisherFactory, RabbitSenderInstaller::wrap);
            }
            return result;
        }
    }

    /** The advice of a connection. The commit of a transactional channel confirms its sends. */
    private static @Nullable Object wrapChannel(MethodInvocation call) throws Throwable {
        Object result = call.proceed();
        if (result instanceof Channel channel && Boolean.FALSE.equals(call.getArguments()[0])) {
            return Decorators.wrap(channel, new RabbitSender(channel));
        }
        return result;
    }
}
