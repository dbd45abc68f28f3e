package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.util.function.ThrowingFunction;

class ExampleTest extends Servers {
    private static final Path ROOT = Path.of("../../..");
    /** Other tests read the blocks that have these markers. */
    private static final String NOT_CLAIMED = "(?<!test: (?:adoption|remedies|recipe|testing) -->\n)";

    private static List<String> blocks(String languages) throws IOException {
        return Pattern.compile("(?ms)" + NOT_CLAIMED + "^ *```(?:" + languages + ")\n(.*?)^ *```$")
                .matcher(Files.readString(ROOT.resolve("docs/sql/spring.md"))).results()
                .map(block -> block.group(1)).toList();
    }

    @Test
    void guideQuotesTheExample() throws IOException {
        StringBuilder example = new StringBuilder(Files.readString(ROOT.resolve("examples/spring/pom.xml")));
        try (Stream<Path> files = Files.walk(ROOT.resolve("examples/spring/src"))) {
            files.filter(Files::isRegularFile).map(ThrowingFunction.of(Files::readString)).forEach(example::append);
        }
        assertThat(blocks("java|xml|properties")).isNotEmpty()
                .allSatisfy(block -> assertThat(example).containsIgnoringWhitespaces(block));
    }

    /** The outbox bypasses the converter that adds these headers, and Spring's JSON receivers need them. */
    @Test
    void sampleEventNamesItsType() throws IOException {
        assertThat(blocks("java").get(0))
                .contains("\"Content-Type\", \"application/json\"", "\"__TypeId__\", Payment.class.getName()");
    }

    @Test
    void exampleRuns(@TempDir Path directory) throws Exception {
        Path log = directory.resolve("log");
        String run = blocks("sh").stream().flatMap(String::lines).filter(line -> line.startsWith("java "))
                .findFirst().orElseThrow();
        ProcessBuilder command = new ProcessBuilder(run.split(" ")).directory(ROOT.toFile())
                .redirectErrorStream(true).redirectOutput(log.toFile());
        command.environment().putAll(Map.of("JDK_JAVA_OPTIONS", "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
                "SPRING_DATASOURCE_URL", url(name), "SPRING_KAFKA_BOOTSTRAP_SERVERS", server("KAFKA"),
                "KVONCE_CLUSTER_ENDPOINTS", server("HTTP")));
        Process process = command.start();
        try {
            eventually(() -> assertThat(Files.readString(log))
                    .contains(blocks("text").get(0).lines().toList()).contains("receipt for p-1"));
            assertThat(database.queryForObject("SELECT balance FROM accounts", Long.class)).isEqualTo(750);
            process.destroy();
            assertThat(process.waitFor(2, TimeUnit.MINUTES)).isTrue();
        } finally {
            process.destroyForcibly();
        }
    }
}
