package io.kvonce;

import java.util.List;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/** An atomic transaction on a cluster's keys. It is immutable: each method returns a copy. */
public final class Txn {
    private final List<Json> conditions;
    private final List<Json> then;
    private final List<Json> otherwise;
    private final boolean recordFailed;

    /** Whether the conditions held, and one result for each operation that ran. */
    public record Result(boolean succeeded, List<Op.Result> results, long revision) {
        static Result read(Json json) {
            return new Result(json.require("succeeded", Boolean.class),
                    json.objects("ops").map(Op.Result::read).toList(), json.number("revision"));
        }
    }

    private Txn(List<Json> conditions, List<Json> then, List<Json> otherwise, boolean recordFailed) {
        this.conditions = conditions;
        this.then = then;
        this.otherwise = otherwise;
        this.recordFailed = recordFailed;
    }

    /** Returns a transaction without conditions. */
    public static Txn of(Op... operations) {
        return when().then(operations);
    }

    /** Starts a transaction with conditions. */
    public static Txn when(Compare... conditions) {
        return new Txn(Stream.of(conditions).map(condition -> condition.json).toList(), List.of(), List.of(), false);
    }

    /** Adds operations that run if all conditions hold. */
    public Txn then(Op... operations) {
        return new Txn(conditions, concat(then, operations), otherwise, recordFailed);
    }

    /** Adds operations that run if a condition fails. For a message, they need {@link #recordFailed}. */
    public Txn otherwise(Op... operations) {
        return new Txn(conditions, then, concat(otherwise, operations), recordFailed);
    }

    /** Completes the message even if a condition fails, instead of rejecting its transaction. */
    public Txn recordFailed() {
        return new Txn(conditions, then, otherwise, true);
    }

    private static List<Json> concat(List<Json> branch, Op[] operations) {
        return Stream.concat(branch.stream(), Stream.of(operations).map(op -> op.json)).toList();
    }

    /** Starts a transaction that requires a key to have a value, or to be absent for null. */
    static Txn expecting(byte[] key, byte @Nullable [] expected) {
        Compare.Key stored = Compare.key(key);
        return when(expected == null ? stored.exists(false) : stored.value(Compare.Relation.EQUAL, expected));
    }

    boolean hasConditions() {
        return !conditions.isEmpty();
    }

    /** Returns whether both branches have nothing but gets. */
    boolean onlyReads() {
        return Stream.concat(then.stream(), otherwise.stream()).allMatch(op -> op.has("get"));
    }

    boolean setsEphemeralKeys(boolean succeeded) {
        List<Json> branch = succeeded ? then : otherwise;
        return branch.stream().anyMatch(op -> op.get("put") instanceof Json put && put.flag("ephemeral"));
    }

    Json json() {
        return Json.of("compare", conditions).put("then", then).put("else", otherwise);
    }

    /** Returns the fields with which "process" and "complete" carry the transaction. */
    Json messageFields() {
        if (!otherwise.isEmpty() && !recordFailed) {
            throw KvonceException.invalid("otherwise needs recordFailed, or a failed condition rejects the message");
        }
        boolean empty = conditions.isEmpty() && then.isEmpty() && otherwise.isEmpty();
        return empty ? new Json() : Json.of("txn", json()).put("record_failed", recordFailed);
    }
}
