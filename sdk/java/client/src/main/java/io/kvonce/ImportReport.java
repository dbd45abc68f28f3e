package io.kvonce;

import java.util.List;

/**
 * The outcome of {@link SqlInbox#importKeys}.
 *
 * @param <K> the type of the keys
 * @param imported the number of new keys
 * @param found the number of keys that were already done or stale, including repetitions in the input
 * @param rejected the other keys, whose records are unchanged
 */
public record ImportReport<K>(long imported, long found, List<Rejected<K>> rejected) {
    /** A key whose message needs an operator's decision. The reason is "unfinished" or "dead". */
    public record Rejected<K>(K key, String reason) {
    }
}
