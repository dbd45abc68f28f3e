package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.sun.net.httpserver.HttpServer;
import io.kvonce.Attempt;
import io.kvonce.Client;
import io.kvonce.KvonceException;
import io.kvonce.Message;
import io.kvonce.OnceOptions;
import io.kvonce.Outcome;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.MapConfigurationPropertySource;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Tests the cluster's client in a Spring application, with a node that knows every message. */
class ClientBeanTest {
    private final List<String> authorizations = new CopyOnWriteArrayList<>();
    private final TransactionTemplate transaction = new TransactionTemplate(new EmptyTransactions());
    private HttpServer node;

    @SuppressWarnings("serial")
    static final class EmptyTransactions extends AbstractPlatformTransactionManager {
        @Override
        protected Object doGetTransaction() {
            return this;
        }

        @Override
        protected void doBegin(Object transaction, TransactionDefinition definition) {
        }

        @Override
        protected void doCommit(DefaultTransactionStatus status) {
        }

        @Override
        protected void doRollback(DefaultTransactionStatus status) {
        }
    }

    @BeforeEach
    void start() throws IOException {
        node = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        node.createContext("/", exchange -> {
            authorizations.add(exchange.getRequestHeaders().getFirst("Authorization"));
            exchange.sendResponseHeaders(200, 0);
            exchange.getResponseBody().write("{\"status\":\"duplicate_result_gone\"}".getBytes(UTF_8));
            exchange.close();
        });
        node.start();
    }

    @AfterEach
    void stop() {
        node.stop(0);
    }

    private Client client(Map<String, String> settings) {
        MapConfigurationPropertySource source = new MapConfigurationPropertySource(settings);
        source.put("kvonce.cluster.endpoints", "http://127.0.0.1:" + node.getAddress().getPort());
        KvonceProperties properties = new Binder(source).bindOrCreate("kvonce", KvonceProperties.class);
        return new KvonceAutoConfiguration().kvonceClient(properties);
    }

    private static void deliver(Client client, String consumer) {
        client.once(consumer, Message.of("m"), OnceOptions.defaults(), Attempt::check);
    }

    @Test
    void followsTheTokenFile(@TempDir Path directory) throws IOException {
        Path file = Files.writeString(directory.resolve("token"), "first\n");
        try (Client client = client(Map.of("kvonce.cluster.token-file", file.toString()))) {
            deliver(client, "c");
            Files.writeString(file, "second\n");
            deliver(client, "c");
        }
        assertThat(authorizations).containsExactly("Bearer first", "Bearer second");
        Map<String, String> both = Map.of("kvonce.cluster.token-file", file.toString(), "kvonce.cluster.token", "t");
        assertThatThrownBy(() -> client(both)).rootCause().hasMessageContaining("not both");
    }

    @Test
    void rejectsOnceInsideATransactionThatCanRollBack() {
        try (Client client = client(Map.of())) {
            transaction.executeWithoutResult(status -> {
                assertRejected(client);
                afterCommit(() -> { });
                assertRejected(client);
                TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                    @Override
                    public void beforeCommit(boolean readOnly) {
                        assertRejected(client);
                    }
                });
            });
        }
        assertThat(authorizations).as("requests").isEmpty();
    }

    @Test
    void rejectsOnceInATransactionThatAnAfterCommitHookBegins() {
        try (Client client = client(Map.of())) {
            Runnable service = () -> transaction.executeWithoutResult(status -> assertRejected(client));
            transaction.executeWithoutResult(status -> afterCommit(service));
        }
    }

    @Test
    void allowsOnceWhereNoWriteCanRollBack() {
        try (Client client = client(Map.of())) {
            deliver(client, "outside");
            transaction.executeWithoutResult(status -> {
                afterCommit(() -> deliver(client, "committed"));
                TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                    @Override
                    public void afterCompletion(int outcome) { // as for @TransactionalEventListener
                        deliver(client, "completed");
                    }
                });
            });
            transaction.setReadOnly(true);
            transaction.executeWithoutResult(status -> deliver(client, "reading"));
        }
        assertThat(authorizations).as("requests").hasSize(4);
    }

    @Test
    void allowsAHandlerWithoutDatabaseWritesInsideATransaction() {
        OnceOptions options = OnceOptions.defaults().withoutDatabaseWrites().withRerunnable().withMaxAttempts(3)
                .withLease(Duration.ofMinutes(1)).withWait(Duration.ZERO);
        try (Client client = client(Map.of())) {
            transaction.executeWithoutResult(status -> client.once("c", Message.of("m"), options, Attempt::check));
        }
        assertThat(authorizations).as("requests").hasSize(1);
    }

    private static void assertRejected(Client client) {
        assertThatThrownBy(() -> deliver(client, "inside"))
                .hasMessageContainingAll("consumer inside", "SQL inbox", "withoutDatabaseWrites")
                .isInstanceOfSatisfying(KvonceException.class,
                        error -> assertThat(error.outcome()).isEqualTo(Outcome.NOT_APPLIED));
    }

    private static void afterCommit(Runnable hook) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                hook.run();
            }
        });
    }
}
