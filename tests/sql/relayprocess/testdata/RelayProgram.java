import static java.nio.charset.StandardCharsets.UTF_8;

import io.kvonce.Dialect;
import io.kvonce.Event;
import io.kvonce.GiveUp;
import io.kvonce.OutboxAttempt;
import io.kvonce.RelayOptions;
import io.kvonce.SqlOutbox;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicLong;
import javax.sql.DataSource;

/** The Java program of package relayprocess. */
final class RelayProgram {
    private static final Dialect DIALECT = Dialect.valueOf(setting("DIALECT").toUpperCase(Locale.ROOT));
    private static final PrintStream OUT = new PrintStream(System.out, true, UTF_8);
    private static final AtomicLong LAST_CALL = new AtomicLong();
    private static final Map<String, CompletableFuture<String[]>> CALLS = new ConcurrentHashMap<>();
    private static final Queue<Connection> IDLE = new ConcurrentLinkedQueue<>();

    public static void main(String[] args) {
        Thread reader = new Thread(RelayProgram::readResponses);
        reader.setDaemon(true);
        reader.start();
        SqlOutbox outbox = SqlOutbox.of(DIALECT, setting("OUTBOX"));
        if (!setting("DESTINATION").isEmpty()) {
            outbox = outbox.withDestination(setting("DESTINATION"));
        }
        var options = new RelayOptions(Integer.parseInt(setting("CONCURRENCY")),
                Duration.ofMillis(Long.parseLong(setting("TIMEOUT_MS"))), RelayOptions.defaults().pollInterval());
        OUT.println("ready");
        outbox.relay(proxy(DataSource.class, (self, method, arguments) -> borrow()), options, RelayProgram::publish);
    }

    private static String setting(String name) {
        return System.getenv("RELAY_" + name);
    }

    private static void publish(Event event) throws Exception {
        String call = String.valueOf(LAST_CALL.incrementAndGet());
        var result = new CompletableFuture<String[]>();
        CALLS.put(call, result);
        OUT.println(String.join("\t", call, event.key(), event.topic(), Objects.toString(event.orderKey(), ""),
                new String(event.body(), UTF_8), numberAndAge()));
        String[] response = result.get();
        if (!response[1].equals("confirm")) {
            throw response[1].equals("giveup") ? new GiveUp(response[2]) : new IOException(response[2]);
        }
    }

    private static String numberAndAge() {
        OutboxAttempt attempt = OutboxAttempt.current();
        return attempt.number() + "\t" + attempt.age().toMillis();
    }

    private static void readResponses() {
        new BufferedReader(new InputStreamReader(System.in, UTF_8)).lines().map(line -> line.split("\t", -1))
                .forEach(response -> CALLS.remove(response[0]).complete(response));
        System.exit(0);
    }

    /** Returns a connection whose close method puts it back, unless it is broken. */
    private static Connection borrow() throws SQLException {
        Connection idle = IDLE.poll();
        Connection connection = idle == null || idle.isClosed() ? DriverManager.getConnection(url()) : idle;
        return proxy(Connection.class, (self, method, arguments) -> {
            try {
                return method.getName().equals("close") ? IDLE.add(connection) : method.invoke(connection, arguments);
            } catch (InvocationTargetException e) {
                throw e.getCause();
            }
        });
    }

    private static String url() {
        String address = "://127.0.0.1:" + setting("PORT") + "/" + setting("DATABASE");
        String mysqlDriver = "mysql".equals(System.getenv("KVONCE_TEST_MYSQL_SERVER")) ? "mysql" : "mariadb";
        return switch (DIALECT) {
            case POSTGRES -> "jdbc:postgresql" + address + "?user=postgres&sslmode=disable";
            case MYSQL -> "jdbc:" + mysqlDriver + address + "?user=root&sslMode=DISABLED";
            case SQLITE -> "jdbc:sqlite:" + setting("DATABASE") + "?synchronous=OFF&busy_timeout=60000";
        };
    }

    private static <T> T proxy(Class<T> type, InvocationHandler handler) {
        return type.cast(Proxy.newProxyInstance(RelayProgram.class.getClassLoader(), new Class<?>[] {type}, handler));
    }
}
