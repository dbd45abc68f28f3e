package shop;

import static org.assertj.core.api.Assertions.assertThat;

import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.test.annotation.DirtiesContext;

/** The recipe must keep an application's pool settings, but not its database or credentials. */
@SpringBootTest(properties = {
    "kvonce.enabled=false",
    "spring.kafka.listener.auto-startup=false",
    "spring.datasource.hikari.auto-commit=false",
    "spring.datasource.hikari.jdbc-url=jdbc:h2:mem:production",
    "spring.datasource.hikari.driver-class-name=org.h2.Driver",
    "spring.datasource.hikari.username=shop",
    "spring.datasource.hikari.password=secret"
})
@DirtiesContext
class PoolSettingsTest {
    @Autowired
    DataSource source;

    /** With provider_disables_autocommit, Hibernate cannot commit unless the pool applies this setting. */
    @Test
    void appliesThePoolSettingsToTheEmbeddedDatabase() throws SQLException {
        try (Connection connection = source.getConnection()) {
            assertThat(connection.getAutoCommit()).isFalse();
            assertThat(connection.getMetaData().getDatabaseProductName()).isEqualTo("PostgreSQL");
        }
    }
}
