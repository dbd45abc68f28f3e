package shop;

import static org.assertj.core.api.Assertions.assertThat;

import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.jdbc.test.autoconfigure.AutoConfigureTestDatabase;
import org.springframework.boot.jdbc.test.autoconfigure.AutoConfigureTestDatabase.Replace;
import org.springframework.boot.jdbc.test.autoconfigure.JdbcTest;
import org.springframework.boot.test.context.TestConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

@JdbcTest
@Import(TestDatabase.class)
@AutoConfigureTestDatabase(replace = Replace.NONE)
class SliceTest {
    @Autowired
    JdbcTemplate jdbc;

    /** Stands for an application that declares its own data source, which the recipe must override. */
    @TestConfiguration
    static class OwnDataSource {
        @Bean
        DataSource dataSource() {
            return new DriverManagerDataSource("jdbc:h2:mem:own");
        }
    }

    @Test
    void runsTheMigrationsOfTheInbox() {
        assertThat(jdbc.queryForList("SELECT * FROM kvonce_inbox_messages")).isEmpty();
    }
}
