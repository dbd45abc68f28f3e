package io.kvonce.spring;

import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * An application event that follows each dead letter of a {@link Once} method. It is published on
 * the listener's thread, outside any transaction, after the broker has confirmed the letter. No
 * tenant is selected. A crash can lose or repeat the event, and an exception from an event listener
 * is only logged.
 *
 * @param consumer the name in {@link Once#consumer}
 * @param key the message's key, or an empty string if it is unknown
 * @param code the letter's header {@code kvonce-code}, such as {@code HANDLER_FAILED}
 * @param reason the letter's header {@code kvonce-reason}
 * @param cause the original exception, if there is one
 * @param body the message's original bytes
 * @param headers the message's headers, as text
 */
public record DeadLetterEvent(String consumer, String key, String code, String reason, @Nullable Throwable cause,
        byte[] body, Map<String, @Nullable String> headers) {
}
