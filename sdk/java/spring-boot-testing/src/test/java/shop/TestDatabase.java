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
