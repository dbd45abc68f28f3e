package io.kvonce;

import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.ProxySelector;
import java.net.URI;
import java.util.List;

/** The proxy that HttpClient takes from the JVM's settings, and omits from its errors. */
final class Proxies {
    private Proxies() {}

    /** Returns the URL, followed by any proxy through which the client reaches it. */
    static String describeRoute(String url) {
        ProxySelector selector = ProxySelector.getDefault();
        List<Proxy> proxies = selector == null ? List.of() : selector.select(URI.create(url));
        // HttpClient tries only the first proxy, and ignores one for SOCKS.
        if (proxies.isEmpty() || proxies.get(0).type() != Proxy.Type.HTTP) {
            return url;
        }
        InetSocketAddress proxy = (InetSocketAddress) proxies.get(0).address();
        return url + " through the proxy " + proxy.getHostString() + ":" + proxy.getPort();
    }
}
