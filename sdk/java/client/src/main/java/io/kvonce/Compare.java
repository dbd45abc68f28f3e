package io.kvonce;

import java.math.BigInteger;

/** A condition of a transaction, such as {@code Compare.key("stock").number(Relation.GREATER, 0)}. */
public final class Compare {
    final Json json;

    /** How the stored value must relate to the given one. */
    public enum Relation {
        EQUAL("="), NOT_EQUAL("!="), LESS("<"), GREATER(">"), LESS_OR_EQUAL("<="), GREATER_OR_EQUAL(">=");

        final String symbol;

        Relation(String symbol) {
            this.symbol = symbol;
        }
    }

    private Compare(byte[] key, Relation relation, Json operand) {
        json = new Json().putBytes("key", key).put("op", relation.symbol).putAll(operand);
    }

    /** Starts a condition on a key. */
    public static Key key(String key) {
        return key(Bytes.utf8("key", key));
    }

    /** Starts a condition on a binary key. */
    public static Key key(byte[] key) {
        return new Key(Bytes.key("key", key.clone()));
    }

    /** The conditions on one key. A missing key's number, version and revisions are 0. */
    public static final class Key {
        private final byte[] key;

        private Key(byte[] key) {
            this.key = key;
        }

        /** Checks that the key exists, or with false that it does not. */
        public Compare exists(boolean exists) {
            return new Compare(key, Relation.EQUAL, Json.of("exists", exists));
        }

        /** Compares the value with text. */
        public Compare value(Relation relation, String value) {
            return value(relation, Bytes.utf8("value", value));
        }

        /** Compares the value bytewise. For a missing key, only {@code NOT_EQUAL} holds. */
        public Compare value(Relation relation, byte[] value) {
            return new Compare(key, relation, new Json().putBytes("value", value));
        }

        /** Compares the value as an integer. */
        public Compare number(Relation relation, long number) {
            return new Compare(key, relation, Json.of("number", number));
        }

        /** Compares the number of writes to the key. Like a revision, it is unsigned. */
        public Compare version(Relation relation, long version) {
            return unsigned("version", relation, version);
        }

        /** Compares the revision at which the key was created. */
        public Compare createRevision(Relation relation, long revision) {
            return unsigned("create_revision", relation, revision);
        }

        /** Compares the revision of the key's last change. */
        public Compare modRevision(Relation relation, long revision) {
            return unsigned("mod_revision", relation, revision);
        }

        private Compare unsigned(String name, Relation relation, long number) {
            return new Compare(key, relation, Json.of(name, new BigInteger(Long.toUnsignedString(number))));
        }
    }
}
