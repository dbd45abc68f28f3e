package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.springframework.util.function.ThrowingFunction;

class PackagingTest {
    private static List<String> sources() throws IOException {
        try (Stream<Path> files = Files.list(Path.of("src/main/java/io/kvonce/spring"))) {
            List<String> sources = files.map(ThrowingFunction.of(Files::readString)).toList();
            assertThat(sources).isNotEmpty();
            return sources;
        }
    }

    @Test
    void holdsNoMonitorThatCouldPinAVirtualThread() throws IOException {
        assertThat(sources()).noneMatch(source -> source.contains("synchronized"));
    }

    @Test
    void importsNothingThatDiffersBetweenBoot3And4() throws IOException {
        assertThat(sources()).noneMatch(Pattern.compile(
                "import .*(jackson|aspectj|\\.retry\\.|boot\\.(kafka|amqp|rabbit|jdbc|health|actuate))").asPredicate());
    }

    @Test
    void describesEachPropertyInTheMetadataAndTheGuide() throws IOException {
        String metadata = Files.readString(Path.of("target/classes/META-INF/spring-configuration-metadata.json"));
        String guide;
        try (Stream<Path> pages = Files.list(Path.of("../../../docs/sql"))) {
            guide = pages.filter(page -> page.getFileName().toString().startsWith("spring"))
                    .map(ThrowingFunction.of(Files::readString)).collect(Collectors.joining());
        }
        Pattern property = Pattern.compile("\"name\": \"(.*)\",\\s+\"type\": \"java[^}]*");
        assertThat(property.matcher(metadata).results()).isNotEmpty().allSatisfy(found -> {
            assertThat(found.group()).contains("\"description\"");
            Matcher value = Pattern.compile("\"defaultValue\": \"?(\\w+)").matcher(found.group());
            String row = "| `" + found.group(1) + "` |" + (value.find() ? " `" + value.group(1) + "`" : "");
            assertThat(guide.contains(row)).as(row).isTrue();
        });
    }
}
