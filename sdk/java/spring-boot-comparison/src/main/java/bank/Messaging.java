package bank;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.NoSuchElementException;
import org.aopalliance.intercept.MethodInterceptor;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.amqp.ImmediateRequeueAmqpException;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.rabbit.config.ContainerCustomizer;
import org.springframework.amqp.rabbit.config.RetryInterceptorBuilder;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.amqp.rabbit.retry.MessageRecoverer;
import org.springframework.amqp.rabbit.retry.RepublishMessageRecoverer;
import org.springframework.amqp.support.converter.JacksonJsonMessageConverter;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.retry.RetryPolicy;
import org.springframework.dao.DataAccessException;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.DeadLetterPublishingRecoverer;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.kafka.listener.RecordInterceptor;
import org.springframework.kafka.support.converter.StringJacksonJsonMessageConverter;
import org.springframework.transaction.TransactionException;
import org.springframework.util.backoff.FixedBackOff;

/** On both brokers, a message gets three attempts, one if its account is unknown, and more if the database fails. */
@Configuration
class Messaging {
    @Bean
    StringJacksonJsonMessageConverter kafkaConverter() {
        return new StringJacksonJsonMessageConverter();
    }

    @Bean
    JacksonJsonMessageConverter rabbitConverter() {
        return new JacksonJsonMessageConverter();
    }

    @Bean
    RecordInterceptor<Object, Object> kafkaTenant() {
        return new RecordInterceptor<>() {
            @Override
            public ConsumerRecord<Object, Object> intercept(ConsumerRecord<Object, Object> record,
                    Consumer<Object, Object> consumer) {
                Tenants.CURRENT.set(new String(record.headers().lastHeader("tenant").value(), UTF_8));
                return record;
            }

            @Override
            public void afterRecord(ConsumerRecord<Object, Object> record, Consumer<Object, Object> consumer) {
                Tenants.CURRENT.remove();
            }
        };
    }

    @Bean
    DefaultErrorHandler kafkaErrors(KafkaTemplate<String, String> kafka) {
        var handler = new DefaultErrorHandler(new DeadLetterPublishingRecoverer(kafka), new FixedBackOff(100, 2));
        handler.addNotRetryableExceptions(NoSuchElementException.class);
        handler.setBackOffFunction((record, error) -> isDatabaseError(error) ? new FixedBackOff(100) : null);
        return handler;
    }

    @Bean
    ContainerCustomizer<SimpleMessageListenerContainer> rabbitAdvice(RabbitTemplate rabbit) {
        MethodInterceptor tenant = call -> {
            Tenants.CURRENT.set(((Message) call.getArguments()[1]).getMessageProperties().getHeader("tenant"));
            try {
                return call.proceed();
            } finally {
                Tenants.CURRENT.remove();
            }
        };
        MessageRecoverer recoverer = (message, error) -> {
            if (isDatabaseError(error)) {
                throw new ImmediateRequeueAmqpException(error);
            }
            String queue = message.getMessageProperties().getConsumerQueue();
            new RepublishMessageRecoverer(rabbit, "", queue + ".dlq").recover(message, error);
        };
        RetryPolicy policy = RetryPolicy.builder().maxRetries(2).delay(Duration.ofMillis(100))
                .excludes(NoSuchElementException.class).build();
        return container -> container.setAdviceChain(tenant,
                RetryInterceptorBuilder.stateless().retryPolicy(policy).recoverer(recoverer).build());
    }

    private static boolean isDatabaseError(Throwable error) {
        return error instanceof DataAccessException || error instanceof TransactionException
                || error != null && isDatabaseError(error.getCause());
    }
}
