package io.kvonce.spring;

import com.rabbitmq.client.Channel;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.amqp.core.AmqpTemplate;
import org.springframework.amqp.rabbit.connection.AbstractRoutingConnectionFactory;
import org.springframework.amqp.rabbit.connection.Connection;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.connection.SimpleResourceHolder;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.target.SingletonTargetSource;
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

    private static ConnectionFactory wrap(ConnectionFactory factory) {
        if (factory instanceof Wrapped) {
            return factory;
        }
        if (factory instanceof AbstractRoutingConnectionFactory router) {
            return wrapRouter(router);
        }
        return Decorators.wrap(factory, new FactoryAdvice(factory), Wrapped.class);
    }

    /** A template ignores its selector expression unless its factory has this superclass. */
    private static ConnectionFactory wrapRouter(AbstractRoutingConnectionFactory router) {
        ProxyFactory proxy = new ProxyFactory(Wrapped.class);
        proxy.setProxyTargetClass(true);
        proxy.setTargetSource(new SingletonTargetSource(router) {
            private static final long serialVersionUID = 1L;

            @Override
            public Class<?> getTargetClass() {
                return AbstractRoutingConnectionFactory.class; // The router's own class may be final.
            }
        });
        proxy.addAdvice(new KeyForwarder(router));
        proxy.addAdvice(new FactoryAdvice(router));
        return (ConnectionFactory) proxy.getProxy(RabbitSenderInstaller.class.getClassLoader());
    }

    /** Applications bind their lookup key to the template's factory, but a router looks for its own. */
    private record KeyForwarder(AbstractRoutingConnectionFactory router) implements MethodInterceptor {
        @Override
        public @Nullable Object invoke(MethodInvocation call) throws Throwable {
            Object key = SimpleResourceHolder.get(((ProxyMethodInvocation) call).getProxy());
            if (key == null) {
                return call.proceed();
            }
            SimpleResourceHolder.push(router, key);
            try {
                return call.proceed();
            } finally {
                SimpleResourceHolder.pop(router);
            }
        }
    }

    private record FactoryAdvice(ConnectionFactory factory) implements MethodInterceptor {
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
            // That is the factory of a separate connection for publishers, or a router's target.
            return result instanceof ConnectionFactory other ? wrap(other) : result;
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
