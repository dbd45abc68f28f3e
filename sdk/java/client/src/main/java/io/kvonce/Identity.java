package io.kvonce;

import java.util.function.LongSupplier;

/** What identifies a registration in the cluster's client registry, and the requests about it. */
record Identity(String clusterId, String clientId, String secret) {
    static final String SECRET_HEADER = "Kvonce-Secret";

    /** The response to a registration. */
    record Terms(Identity identity, long ttlMillis, long window) {
        static Terms read(Json json, String secret) {
            Identity identity = new Identity(escaped(json, "cluster_id"), escaped(json, "client_id"), secret);
            return new Terms(identity, json.number("ttl_ms"), json.number("window"));
        }

        private static String escaped(Json json, String name) {
            return Bytes.escape(Bytes.utf8(name, json.string(name)));
        }
    }

    /** Returns a request that creates a registration. Repeating it with the same secret creates no other. */
    static Request<Terms> register(String query, String secret) {
        Request<Terms> request = new Request<>(Request.Kind.READ, "POST", "/v1/clients/register?" + query,
                Bytes.EMPTY, response -> Terms.read(Json.parse(response.body()), secret));
        request.commits = true;
        request.headers.put(SECRET_HEADER, secret);
        return request;
    }

    String query() {
        return "cluster_id=" + clusterId + "&client_id=" + clientId;
    }

    /** Returns a request that renews the registration, and acknowledges the writes before a number. */
    Request<Json> keepalive(LongSupplier firstOutstanding) {
        Request<Json> request = request("keepalive");
        request.stamp = () -> "&first_outstanding=" + firstOutstanding.getAsLong();
        return request;
    }

    Request<Json> request(String name) {
        Request<Json> request = new Request<>(Request.Kind.READ, "POST", "/v1/clients/" + name + "?" + query(),
                Bytes.EMPTY, response -> Json.parse(response.body()));
        request.headers.put(SECRET_HEADER, secret);
        request.urgent = true;
        return request;
    }
}
