package shop;

import static org.assertj.core.api.Assertions.assertThat;

import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.jdbc.test.autoconfigure.AutoConfigureTestDatabase;
import org.springframework.boot.jdbc.test.autoconfigure.AutoConfigureTestDatabase.Replace;
import org.springframework.boot.jdbc.test.autoconfigure.JdbcTest;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.core.JdbcTemplate;

@JdbcTest
@Import(TestDatabase.class)
@AutoConfigureTestDatabase(replace = Replace.NONE)
class SliceTest {
    @Autowired
    JdbcTemplate jdbc;

    @Test
    void runsTheMigrationsOfTheInbox() {
        assertThat(jdbc.queryForList("SELECT * FROM kvonce_inbox_messages")).isEmpty();
    }
}
