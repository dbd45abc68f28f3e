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
    void quotesTheTestedFiles() throws IOException {
        String sources = Files.readString(Path.of("pom.xml"))
                + Files.readString(Path.of("src/test/java/shop/TestDatabase.java"))
                + Files.readString(Path.of("src/test/java/shop/SliceTest.java"))
                + Files.readString(Path.of("src/test/java/shop/ShopTest.java"));
        String guide = Files.readString(Path.of("../../../docs/sql/spring-testing.md"));
        List<String> blocks = Pattern.compile("(?ms)^ *```(?:java|xml)\n(.*?)^ *```$").matcher(guide).results()
                .map(block -> block.group(1)).toList();
        assertThat(blocks).hasSize(4).allSatisfy(block -> assertThat(sources).containsIgnoringWhitespaces(block));
    }
}
