package bank;

import com.zaxxer.hikari.HikariDataSource;
import java.util.HashMap;
import java.util.Map;
import org.flywaydb.core.Flyway;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.flyway.autoconfigure.FlywayMigrationStrategy;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;

/** Each tenant has its own database. */
@Configuration
class Tenants {
    static final ThreadLocal<String> CURRENT = new ThreadLocal<>();

    @ConfigurationProperties("bank")
    record Urls(Map<String, String> tenants) { }

    @Bean
    AbstractRoutingDataSource dataSource(Urls urls) {
        Map<Object, Object> pools = new HashMap<>();
        urls.tenants().forEach((tenant, url) -> {
            HikariDataSource pool = new HikariDataSource();
            pool.setJdbcUrl(url);
            pool.setMaximumPoolSize(8);
            pool.setConnectionTimeout(2000);
            pools.put(tenant, pool);
        });
        AbstractRoutingDataSource router = new AbstractRoutingDataSource() {
            @Override
            protected Object determineCurrentLookupKey() {
                return CURRENT.get();
            }
        };
        router.setTargetDataSources(pools);
        router.setDefaultTargetDataSource(pools.get("north"));
        return router;
    }

    @Bean
    FlywayMigrationStrategy migrateEachTenant(AbstractRoutingDataSource router) {
        return flyway -> router.getResolvedDataSources().values().forEach(pool ->
                Flyway.configure().configuration(flyway.getConfiguration()).dataSource(pool).load().migrate());
    }
}
