package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.stat.SessionStatistics;
import org.junit.jupiter.api.Test;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.SimpleTransactionStatus;

class HibernateVersionTest {
    private final List<String> calls = new ArrayList<>();

    /** Returns an object that has only the given methods. */
    private <T> T stub(Class<T> type, Map<String, Object> results) {
        return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (proxy, method, args) -> {
            if (!results.containsKey(method.getName())) {
                throw new NoSuchMethodError(method.getName());
            }
            calls.add(method.getName());
            return results.get(method.getName());
        }));
    }

    @Test
    void warnsOnceOfAMissingMemberAndStillSeparatesServices() throws Exception {
        Method listener = RabbitTest.Plain.class.getMethod("on", String.class);
        OnceMethod method = new OnceMethod(RabbitTest.Plain.class, listener, listener.getAnnotation(Once.class));
        Map<String, Object> statistics = new HashMap<>(Map.of("getEntityCount", 0));
        SessionImplementor session = stub(SessionImplementor.class,
                Map.of("clear", "", "getStatistics", stub(SessionStatistics.class, statistics)));
        ServiceCalls services = new ServiceCalls(method,
                new HibernateEntities(session, new SimpleTransactionStatus(), new HashMap<>()));
        for (int i = 0; i < 3; i++) {
            services.enter("Bank.credit", TransactionDefinition.withDefaults());
            statistics.put("getEntityCount", 1);
            services.complete(new Object[0], null);
            services.leave();
        }
        assertThat(services.detachedChanges()).isEqualTo(ServiceCalls.Changes.NONE);
        assertThat(calls).filteredOn("clear"::equals).hasSize(2);
        assertThat(method.warned()).singleElement().asString().contains("this version of Hibernate");
    }
}
