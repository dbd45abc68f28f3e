package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.kvonce.Event;
import io.kvonce.spring.TenantTest.Tenants;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.StringUtils;

/** Services without readOnly, for which an inner router selects a replica or another tenant. */
class ReplicaReadsTest extends WithBroker<KafkaBroker> {
    private static final String INSERT = "INSERT INTO ledger (body) VALUES ('written')";
    private Service service;

    ReplicaReadsTest() throws Exception {
        super(new KafkaBroker());
    }

    static class Service {
        @Transactional
        public void call(Runnable work) {
            work.run();
        }

        @Transactional(propagation = Propagation.NESTED)
        public void callNested(Runnable work) {
            work.run();
        }
    }

    static class Listener extends Scripted {
        @KafkaListener(id = "${test.name}", topics = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY)
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    @BeforeEach
    void createOther() {
        connect("postgres").execute("CREATE DATABASE " + name + "b");
    }

    @AfterEach
    void dropOther() {
        connect("postgres").execute("DROP DATABASE " + name + "b WITH (FORCE)");
    }

    /** Delivers a message to a listener that writes before and after it runs the work for the other target. */
    private void deliver(Runnable work, String... properties) throws Exception {
        start(List.of(Listener.class, Service.class, Tenants.class),
                StringUtils.addStringToArray(properties, "test.nested=true"));
        service = app.getBean(Service.class);
        script.action = body -> {
            Tenants.CURRENT.set("b");
            try {
                work.run();
            } finally {
                Tenants.CURRENT.remove();
            }
            script.jdbc.update("INSERT INTO ledger (body) VALUES ('after')");
        };
        send("before");
    }

    private void assertStops(Runnable work, String... properties) throws Exception {
        deliver(work, properties);
        awaitLog("is meant for another tenant");
        awaitHealth("DOWN");
        awaitLedger();
        assertThat(count("dead_lettered")).isZero();
    }

    private void read() {
        script.jdbc.queryForList("SELECT body FROM ledger");
    }

    private void write() {
        script.jdbc.batchUpdate(INSERT, INSERT);
    }

    @Test
    void runsReadersBetweenTheListenersWrites() throws Exception {
        deliver(() -> {
            service.call(this::read);
            service.call(() -> service.call(this::read));
        });
        awaitLedger("before", "after");
        awaitLog("Service.call selects another data source");
    }

    @ParameterizedTest
    @ValueSource(strings = {"SELECT 1 / 0", "SELECT pg_terminate_backend(pg_backend_pid())"})
    void retriesAfterAReadFails(String query) throws Exception {
        AtomicBoolean failed = new AtomicBoolean();
        deliver(() -> service.call(() -> script.jdbc.execute(failed.getAndSet(true) ? "SELECT 1" : query)));
        awaitLedger("before", "after");
    }

    @ParameterizedTest
    @ValueSource(strings = {"WITH added AS (" + INSERT + " RETURNING n) SELECT n FROM added", "SELECT add_row()"})
    void stopsIfAQueryWrites(String query) throws Exception {
        database.execute("CREATE FUNCTION add_row() RETURNS int LANGUAGE sql AS $$" + INSERT + " RETURNING n$$");
        assertStops(() -> service.call(() -> {
            service.call(this::read); // Its end must not make the transaction writable.
            script.jdbc.queryForList(query);
        }));
    }

    @Test
    void discardsChangesThatReadOnlyModePermits() throws Exception {
        deliver(() -> {
            Tenants.CURRENT.set("a");
            script.jdbc.execute("CREATE TEMPORARY TABLE scratch (body text)");
            Tenants.CURRENT.set("b");
            service.call(() -> script.jdbc.update("INSERT INTO scratch VALUES ('written')"));
            Tenants.CURRENT.set("a");
            script.jdbc.update("INSERT INTO ledger (body) SELECT body FROM scratch");
        });
        awaitLedger("before", "after");
    }

    @Test
    void stopsIfTheServiceCatchesTheError() throws Exception {
        assertStops(() -> service.call(() -> catchThrowable(this::write)));
    }

    @Test
    void stopsIfASavepointUndoesTheError() throws Exception {
        assertStops(() -> service.call(() -> catchThrowable(() -> service.callNested(this::write))));
    }

    @Test
    void stopsIfTheServiceAddsAnEvent() throws Exception {
        assertStops(() -> service.call(() -> app.getBean(Outbox.class).add(Event.of("1", name, "1"))),
                "kvonce.outbox.name=" + name, "kvonce.outbox.broker=kafka", OutboxServers.WRITER_ONLY);
    }

    @Test
    void stopsIfTheServiceDefersAWrite() throws Exception {
        TransactionSynchronization hook = new TransactionSynchronization() {
            @Override
            public void beforeCommit(boolean readOnly) {
                write();
            }
        };
        assertStops(() -> service.call(() -> TransactionSynchronizationManager.registerSynchronization(hook)));
    }

    @Test
    void stopsIfTheListenerWritesForTheReadersTenant() throws Exception {
        assertStops(() -> {
            write();
            service.call(this::read);
        });
    }

    @Test
    void stopsWithJpaWhichCanWriteLater() throws Exception {
        assertStops(() -> service.call(this::read), "spring.autoconfigure.exclude=");
    }

    @Test
    void allowsWritesIfAMismatchOnlyWarns() throws Exception {
        deliver(() -> service.call(this::write), "kvonce.sql.on-mismatch=warn");
        awaitLedger("before", "written", "written", "after");
    }
}
