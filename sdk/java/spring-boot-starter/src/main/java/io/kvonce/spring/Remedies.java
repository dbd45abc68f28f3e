package io.kvonce.spring;

import io.kvonce.KvonceException;

/** Rewrites the client's errors, whose remedies name its methods, for users of the starter. */
final class Remedies {
    private Remedies() {
    }

    static boolean isUnsupportedDatabase(KvonceException error) {
        return error.getMessage().contains("is not supported; use PostgreSQL");
    }

    static KvonceException addTo(KvonceException error) {
        // The new exception appends the code and the outcome again.
        String original = error.getMessage().replaceFirst(" \\(" + error.code() + ", outcome \\w+\\)$", "");
        String message = original.replace("withMaxEventBytes", "kvonce.outbox.max-event-bytes")
                .replace("withSchema", "kvonce.sql.schema")
                .replace("call createSchema", "set kvonce.sql.create-schema=true");
        if (isUnsupportedDatabase(error)) {
            message += "; in tests, use an embedded PostgreSQL (docs/sql/spring.md#test-your-application), or set "
                    + "kvonce.enabled=false, which leaves deduplication untested";
        } else if (message.contains("create table")) {
            message += "; migrate with a script in io/kvonce/sql/, or set kvonce.sql.create-schema=true";
        }
        return message.equals(original)
                ? error : new KvonceException(error.code(), error.outcome(), error.action(), message, error.getCause());
    }
}
