package shop;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;

class GuideTest {
    @Test
    void quotesTheTestedDependency() throws IOException {
        String pom = Files.readString(Path.of("pom.xml"));
        String guide = Files.readString(Path.of("../../../docs/sql/spring.md"));
        List<String> blocks = Pattern.compile("(?ms)<!-- test: testing -->\n *```xml\n(.*?)^ *```$")
                .matcher(guide).results().map(block -> block.group(1)).toList();
        assertThat(blocks).hasSize(1).allSatisfy(block -> assertThat(pom).containsIgnoringWhitespaces(block));
    }
}
