package io.kvonce;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.reflect.Proxy;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.HexFormat;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** The database of KVONCE_TEST_JDBC_URL, or SQLite. In a test's SQL, "$" is its own table prefix. */
@Timeout(120)
abstract class Database {
    final String prefix = "t" + HexFormat.of().formatHex(Bytes.token(), 0, 8);
    final ExecutorService threads = Executors.newCachedThreadPool();
    /** The number of connections that the source will refuse. */
    final AtomicInteger refusals = new AtomicInteger();
    DataSource source;
    Dialect dialect;
    Connection tx;
    private String url;

    @BeforeEach
    void connect(@TempDir Path dir) throws SQLException {
        String sqlite = "jdbc:sqlite:" + dir.resolve("test.db") + "?busy_timeout=60000&synchronous=off";
        url = System.getenv().getOrDefault("KVONCE_TEST_JDBC_URL", sqlite);
        Class<?>[] types = {DataSource.class};
        source = (DataSource) Proxy.newProxyInstance(getClass().getClassLoader(), types, (proxy, method, args) -> {
            if (refusals.getAndUpdate(n -> Math.max(0, n - 1)) > 0) {
                throw new SQLException("connection refused", "08001");
            }
            return DriverManager.getConnection(url);
        });
        tx = begin();
        dialect = Dialect.of(tx);
    }

    @AfterEach
    void disconnect() throws Exception {
        tx.close();
        threads.shutdownNow();
        assertTrue(threads.awaitTermination(2, TimeUnit.MINUTES));
    }

    Connection begin() throws SQLException {
        Connection connection = DriverManager.getConnection(url);
        connection.setAutoCommit(false);
        return connection;
    }

    void execute(Connection connection, String sql) throws SQLException {
        new Jdbc(connection, 0).execute(sql.replace("$", prefix));
    }

    void commit(String sql) throws SQLException {
        execute(tx, sql);
        tx.commit();
    }

    /** Counts committed rows. */
    long count(String rows) throws SQLException {
        try (Connection connection = DriverManager.getConnection(url)) {
            return new Jdbc(connection, 0).number("SELECT COUNT(*) FROM " + rows.replace("$", prefix));
        }
    }
}
