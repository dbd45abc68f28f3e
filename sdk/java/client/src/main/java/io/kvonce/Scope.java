package io.kvonce;

import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;
import javax.net.ssl.SSLContext;
import org.jspecify.annotations.Nullable;

/**
 * What clients must have in common to share a registration. A static table holds it, so it refers
 * to nothing that could keep a client alive.
 *
 * @param credentials a token, the path of a token file, or the marker of a TLS context
 */
record Scope(List<String> sortedUrls, @Nullable Object credentials) {
    // A context's key manager is the application's code, and may refer to anything.
    private static final Map<SSLContext, Object> MARKERS = Collections.synchronizedMap(new WeakHashMap<>());

    /** The TLS context is one that may present a certificate. That identifies a client without a token. */
    static Scope of(List<String> urls, @Nullable Token token, @Nullable SSLContext tls) {
        List<String> sortedUrls = urls.stream().sorted().toList();
        if (token != null) {
            return new Scope(sortedUrls, token.source());
        }
        if (tls != null) {
            return new Scope(sortedUrls, MARKERS.computeIfAbsent(tls, context -> new Object()));
        }
        return new Scope(sortedUrls, null);
    }
}
