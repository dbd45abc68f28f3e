package bank;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.io.InputStream;
import java.net.InetSocketAddress;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.regex.Pattern;
import java.util.zip.GZIPInputStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.awaitility.Awaitility;
import org.awaitility.core.ThrowingRunnable;
import org.springframework.amqp.core.QueueBuilder;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.web.client.RestClient;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.json.JsonMapper;

/** A process of one variant, with its own databases, topics, queues and trace collector. */
final class Deployment implements AutoCloseable {
    static final List<String> TENANTS = List.of("north", "south");
    private static final Map<String, Object> KAFKA = Map.of("bootstrap.servers", server("KAFKA"));

    final String name = "run" + UUID.randomUUID().toString().replace("-", "");
    final List<JsonNode> spans = new CopyOnWriteArrayList<>();
    final KafkaProducer<String, String> kafka =
            new KafkaProducer<>(KAFKA, new StringSerializer(), new StringSerializer());
    final KafkaConsumer<String, String> output =
            new KafkaConsumer<>(KAFKA, new StringDeserializer(), new StringDeserializer());
    private final CachingConnectionFactory amqp =
            new CachingConnectionFactory(URI.create("amqp://admin:admin@" + server("RABBITMQ")));
    final RabbitTemplate rabbit = new RabbitTemplate(amqp);
    private final HttpServer zipkin = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    private final Path log = Path.of("target", name + ".log");
    private final Process process;

    Deployment(String variant, String... options) throws Exception {
        createResources();
        zipkin.createContext("/", exchange -> {
            InputStream body = exchange.getRequestBody();
            boolean compressed = exchange.getRequestHeaders().containsKey("Content-Encoding");
            JsonMapper.shared().readTree(compressed ? new GZIPInputStream(body) : body).forEach(spans::add);
            exchange.sendResponseHeaders(202, -1);
        });
        zipkin.start();
        List<String> command = new ArrayList<>(List.of("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"));
        command.addAll(List.of(options));
        command.addAll(List.of("-jar", "target/" + variant + "/bank.jar", "--bank.name=" + name,
                "--server.address=127.0.0.1", "--server.port=0", "--spring.kafka.bootstrap-servers=" + server("KAFKA"),
                "--spring.rabbitmq.addresses=worker:worker@" + server("RABBITMQ"),
                "--management.tracing.export.zipkin.endpoint=http://127.0.0.1:" + zipkin.getAddress().getPort()));
        TENANTS.forEach(tenant -> command.add("--bank.tenants." + tenant + "=" + url(name + tenant)));
        process = new ProcessBuilder(command).redirectErrorStream(true).redirectOutput(log.toFile()).start();
    }

    private void createResources() throws Exception {
        TENANTS.forEach(tenant -> connect("postgres").execute("CREATE DATABASE " + name + tenant));
        List.of("-transfers", "-transfers.dlq").forEach(queue ->
                new RabbitAdmin(amqp).declareQueue(QueueBuilder.durable(name + queue).build()));
        List<NewTopic> topics = new ArrayList<>(List.of(new NewTopic(name + "-cards", 3, (short) 1)));
        List<TopicPartition> read = new ArrayList<>();
        for (String topic : List.of("-cards-dlt", "-booked", "-declined")) {
            topics.add(new NewTopic(name + topic, 3, (short) 1));
            List.of(0, 1, 2).forEach(partition -> read.add(new TopicPartition(name + topic, partition)));
        }
        try (Admin admin = Admin.create(KAFKA)) {
            admin.createTopics(topics).all().get();
        }
        output.assign(read);
        output.seekToBeginning(read);
    }

    private static String server(String kind) {
        return System.getenv("KVONCE_TEST_" + kind);
    }

    private static String url(String database) {
        return "jdbc:postgresql://" + server("POSTGRES") + "/" + database + "?user=postgres";
    }

    static JdbcTemplate connect(String database) {
        return new JdbcTemplate(new DriverManagerDataSource(url(database)));
    }

    void setDatabaseUp(String tenant, boolean up) {
        JdbcTemplate admin = connect("postgres");
        admin.execute("ALTER DATABASE " + name + tenant + " ALLOW_CONNECTIONS " + up);
        if (!up) {
            admin.queryForList("SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE datname = ?",
                    name + tenant);
        }
    }

    String log() throws IOException {
        return new String(Files.readAllBytes(log), UTF_8).replace(name, "bank");
    }

    /** Returns the response of an Actuator endpoint, whatever its status. */
    String actuator(String endpoint) throws IOException {
        String port = Pattern.compile("Tomcat started on port (\\d+)").matcher(log()).results().findFirst()
                .orElseThrow().group(1);
        return RestClient.create().get().uri("http://127.0.0.1:" + port + "/actuator/" + endpoint)
                .exchange((request, response) -> response.bodyTo(String.class));
    }

    /** Waits for the spans that have ended so far. They are exported in order. */
    void flushSpans() throws IOException {
        String marker = UUID.randomUUID().toString();
        actuator(marker);
        eventually(() -> assertThat(spans.toString().contains(marker)).as("the spans have arrived").isTrue());
    }

    void eventually(ThrowingRunnable assertion) {
        Awaitility.await().pollInSameThread().pollInterval(Duration.ofMillis(200)).atMost(Duration.ofMinutes(5))
                .failFast(() -> assertThat(process.isAlive()).as("the application runs").isTrue())
                .untilAsserted(assertion);
    }

    @Override
    public void close() {
        process.destroyForcibly().onExit().join();
        zipkin.stop(0);
        kafka.close();
        output.close();
        amqp.destroy();
    }
}
