package io.kvonce;

import java.io.IOException;
import java.io.InputStream;
import java.net.URI;
import java.net.URISyntaxException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import org.jspecify.annotations.Nullable;

/** The options of a {@link Client}. Only the endpoints are required. */
public final class ClientBuilder {
    private List<String> urls = List.of();
    private @Nullable Token token;
    private @Nullable SSLContext tls;
    private boolean mayPresentCertificate;
    private long timeoutMillis = 10_000;

    ClientBuilder() {}

    /** Sets the nodes' HTTP addresses from a comma-separated list. */
    public ClientBuilder endpoints(String endpoints) {
        return endpoints(List.of(endpoints.split(",")));
    }

    /** Sets the nodes' HTTP addresses, such as {@code http://127.0.0.1:4301}. */
    public ClientBuilder endpoints(List<String> endpoints) {
        urls = endpoints.stream().map(ClientBuilder::origin).distinct().toList();
        return this;
    }

    private static String origin(String endpoint) {
        String url = endpoint.strip().replaceAll("/+$", "").toLowerCase(Locale.ROOT);
        if (url.matches("(?s).*[@?#].*")) { // The message omits the URL, which may contain a secret.
            throw KvonceException.invalid("an endpoint must not have credentials, a query or a fragment");
        }
        String form = "endpoint \"" + endpoint + "\" must have the form http://HOST:PORT or https://HOST:PORT";
        try {
            int port = new URI(url).parseServerAuthority().getPort();
            if (!url.matches("https?://[^/]+") || port == 0 || port > 65535) {
                throw KvonceException.invalid(form);
            }
            return url;
        } catch (URISyntaxException e) {
            throw KvonceException.invalid(form + ": " + e.getReason());
        }
    }

    /** Sets a fixed token. It replaces any {@link #tokenFile}. */
    public ClientBuilder token(String value) {
        token = Token.of(value);
        return this;
    }

    /** Reads the token from a file for each request, so that you can rotate it. It replaces any {@link #token}. */
    public ClientBuilder tokenFile(Path file) {
        token = Token.inFile(file);
        return this;
    }

    /** Trusts only the certificate authorities in a PEM file. It replaces any {@link #sslContext}. */
    public ClientBuilder caFile(Path file) {
        try (InputStream in = Files.newInputStream(file)) {
            KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
            store.load(null, null);
            for (Certificate certificate : CertificateFactory.getInstance("X.509").generateCertificates(in)) {
                store.setCertificateEntry("ca" + store.size(), certificate);
            }
            if (store.size() == 0) {
                throw new CertificateException("it has no certificate");
            }
            TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            trust.init(store);
            SSLContext context = SSLContext.getInstance("TLS");
            context.init(null, trust.getTrustManagers(), null);
            tls = context;
            mayPresentCertificate = false;
            return this;
        } catch (IOException | GeneralSecurityException e) {
            throw KvonceException.notApplied("INVALID_ARGUMENT", "cannot load the CA file " + file + ": " + e, e);
        }
    }

    /** Sets the TLS context, for example to present a client certificate. */
    public ClientBuilder sslContext(SSLContext context) {
        tls = context;
        mayPresentCertificate = true;
        return this;
    }

    /** Bounds each call to the cluster with its retries, but not a handler. The default is 10 s. */
    public ClientBuilder timeout(Duration timeout) {
        timeoutMillis = Durations.millis("timeout", timeout);
        return this;
    }

    /** Returns the client, which connects on first use. */
    public Client build() {
        if (urls.isEmpty()) {
            throw KvonceException.invalid("endpoints is empty; give at least one URL, such as http://127.0.0.1:4301");
        }
        if (tls != null && urls.stream().anyMatch(url -> url.startsWith("http:"))) {
            throw KvonceException.invalid("TLS options are set, but an endpoint is not encrypted; use https://");
        }
        if (token != null) {
            Token.rejectIfExposed(urls);
        }
        Scope scope = Scope.of(urls, token, mayPresentCertificate ? tls : null);
        return new Client(new Cluster(urls, token, tls, scope), timeoutMillis, null);
    }
}
