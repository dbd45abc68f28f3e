package io.kvonce;

/** Whether a failed call took effect. */
public enum Outcome {
    /** The call took effect. Do not repeat it. */
    APPLIED,
    /** The call had no effect, and never will. */
    NOT_APPLIED,
    /**
     * This attempt had no effect, but another with its key may have. Correct the cause, and keep
     * the key.
     */
    REFUSED,
    /** The call may have taken effect. Retry with the same key. */
    UNKNOWN
}
