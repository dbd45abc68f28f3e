package shop;

import com.zaxxer.hikari.HikariDataSource;
import io.zonky.test.db.postgres.embedded.EmbeddedPostgres;
import java.io.IOException;
import java.sql.Connection;
import java.sql.SQLException;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Primary;
import org.springframework.jdbc.datasource.DelegatingDataSource;

/**
 * Gives each application context an empty PostgreSQL database. Every {@code @SpringBootTest} finds
 * this class, unless it lists its own configuration classes. Remove its
 * {@code @AutoConfigureTestDatabase}, which brings H2 back. A slice such as {@code @DataJpaTest}
 * needs {@code @Import(TestDatabase.class)} and
 * {@code @AutoConfigureTestDatabase(replace = Replace.NONE)} instead.
 *
 * <p>Boot ignores {@code spring.datasource.url}. If that URL selects a schema, set
 * {@code kvonce.sql.schema} to it. If you set {@code spring.flyway.url} or
 * {@code spring.flyway.user}, annotate the pool with {@code @FlywayDataSource}, or Flyway can
 * migrate your real database. Use a {@code @Profile} to exclude a {@code DataSource} bean of your
 * own that is primary too, or that connects at startup.
 *
 * <p>PostgreSQL does not run as root, so use another user where {@code unshare} is forbidden. It
 * runs without fsync, of which the starter warns. If your contexts need over 30 s to close, raise
 * {@code surefire.exitTimeout}, or the server outlives the tests.
 */
@Configuration
class TestDatabase {
    @Bean
    EmbeddedPostgres postgres() throws IOException {
        // Spring stops the server, after it has closed the pool.
        return EmbeddedPostgres.builder().setRegisterShutdownHook(false).start();
    }

    @Bean
    @Primary
    @ConfigurationProperties("spring.datasource.hikari")
    HikariDataSource embeddedDataSource(EmbeddedPostgres postgres) {
        var pool = new HikariDataSource();
        pool.setDataSource(new DelegatingDataSource(postgres.getPostgresDatabase()) {
            @Override
            public Connection getConnection(String username, String password) throws SQLException {
                return getConnection(); // The embedded server does not have your application's user.
            }
        });
        return pool;
    }
}
