package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.time.Duration;
import java.time.Instant;
import java.time.format.DateTimeParseException;
import java.time.temporal.ChronoUnit;
import java.util.Set;
import java.util.function.Function;
import java.util.regex.Pattern;
import java.util.stream.LongStream;
import org.jspecify.annotations.Nullable;

/**
 * The labels of a dead letter, which are the same as those of the Go adapters.
 *
 * @param label looks up a header
 * @param time when the message was sent or dead-lettered, whichever is known to be earlier
 */
record Letter(Function<String, @Nullable String> label, Instant time) {
    static final String CONSUMER = "kvonce-consumer";
    static final String REASON = "kvonce-reason";
    static final String CODE = "kvonce-code";
    static final String TIMESTAMP = "kvonce-timestamp";
    /** The codes that describe a stored record, which may be much older than the letter. */
    static final Set<String> RECORD_STATES = Set.of("CONFLICT", "DEAD", "UNCERTAIN");
    private static final int MAX_LABEL_BYTES = 512;
    private static final Pattern UNPRINTABLE = Pattern.compile("[\\p{C}\\p{Z}]");

    /** Stores the dead letter of one message, and returns once the broker has confirmed it. */
    interface Writer {
        void write(String owner, Failure reason) throws Exception;
    }

    /**
     * Returns the value of the header {@link #CONSUMER}. If the message was applied and only a step after its commit
     * failed, no replay may run or delete the letter. The prefix ensures that in every version of the starter and of
     * the Go adapters, because they leave the letters of other consumers alone.
     */
    static String owner(String consumer, boolean applied) {
        return line(applied ? "(applied) " + consumer : consumer);
    }

    static Letter of(Function<String, @Nullable String> label, long timestamp) {
        try {
            Instant time = Instant.parse(String.valueOf(label.apply(TIMESTAMP)));
            return new Letter(label, Instant.ofEpochMilli(
                    LongStream.of(time.toEpochMilli(), timestamp).filter(millis -> millis > 0).min().orElse(0)));
        } catch (DateTimeParseException | ArithmeticException e) {
            return new Letter(label, Instant.EPOCH);
        }
    }

    /**
     * Returns how long ago the message's key may first have been used, or forever if that is unknown. If the inbox may
     * have expired the key since then, a replay could apply the message twice.
     */
    Duration keyAge() {
        String code = label.apply(CODE);
        boolean unknown = code == null || RECORD_STATES.contains(code) || time.equals(Instant.EPOCH);
        return unknown ? ChronoUnit.FOREVER.getDuration() : Duration.between(time, Instant.now());
    }

    /** Converts text to one short, printable line, for a header or a log. */
    static String line(String text) {
        ByteBuffer bytes = ByteBuffer.allocate(MAX_LABEL_BYTES);
        UTF_8.newEncoder().encode(CharBuffer.wrap(UNPRINTABLE.matcher(text).replaceAll(" ")), bytes, true);
        String line = new String(bytes.array(), 0, bytes.position(), UTF_8).strip();
        return line.isEmpty() ? "-" : line;
    }
}
