package io.kvonce;

import java.util.Optional;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * The idempotency key of an unresolved default write: all that another process needs to repeat it.
 * Every SDK uses the same text.
 */
record Ticket(Identity identity, long sequence, long firstOutstanding, String salt) {
    // The middle dot is not ASCII, so a client or node that knows no tickets rejects the text instead
    // of running the write again under a new key.
    private static final String PREFIX = "kvonce-write\u00b7";
    // The second form finds a ticket whose middle dot was escaped or replaced by an encoding.
    private static final Pattern TRACE = Pattern.compile("kvonce-write(\u00b7|.{0,8}[0-9a-f]{32}\\.)");
    private static final Pattern FORM = Pattern.compile(PREFIX
            + "(?<cluster>[0-9a-f]{32})\\.(?<client>\\d{1,19})\\.(?<sequence>\\d{1,19})\\.(?<first>\\d{1,19})"
            + "\\.(?<salt>[0-9a-f]{32})\\.(?<secret>[0-9a-f]{32})");

    /** Returns whether a key is a ticket, or what is left of one. It must then never run as a new key. */
    static boolean resembles(String key) {
        return TRACE.matcher(key).find();
    }

    static Ticket parse(String key) {
        Matcher parts = FORM.matcher(key.strip());
        if (!parts.matches()) {
            throw damaged();
        }
        Identity identity = new Identity(parts.group("cluster"), parts.group("client"), parts.group("secret"));
        return new Ticket(identity, number(parts.group("sequence")), number(parts.group("first")), parts.group("salt"));
    }

    private static long number(String digits) {
        try {
            return Long.parseLong(digits);
        } catch (NumberFormatException e) {
            throw damaged();
        }
    }

    private static KvonceException damaged() {
        String text = "the error's idempotency key is damaged or truncated; pass it unchanged";
        return KvonceException.unknown("INVALID_ARGUMENT", text, null);
    }

    /** Returns the ticket for a write that the cluster has declined, and whose response it may discard. */
    static Ticket ofDeclined(Identity identity, long sequence, String salt) {
        return new Ticket(identity, sequence, 0, salt);
    }

    /** The ticket of an acknowledged write records its outcome, as a number that no request can have. */
    Optional<Outcome> recordedOutcome() {
        if (firstOutstanding == 0) {
            return Optional.of(Outcome.NOT_APPLIED);
        }
        return firstOutstanding > sequence ? Optional.of(Outcome.APPLIED) : Optional.empty();
    }

    String text() {
        return PREFIX + identity.clusterId() + "." + identity.clientId() + "." + sequence + "." + firstOutstanding
                + "." + salt + "." + identity.secret();
    }
}
