package engine

import (
	"errors"
	"regexp"
	"strconv"
	"strings"

	"github.com/kvonce/kvonce/internal/wire/secure"
)

const caHint = ": specify the cluster's CA certificate (--tls-ca, client.WithTLS)"

// wireStatus matches the prefix that gRPC adds to a status message.
var wireStatus = regexp.MustCompile(`rpc error: code = \w+ desc = `)

// proxyResponse matches the status in gRPC's dump of a proxy's response. The rest is never quoted,
// because an error page may echo the credentials.
var proxyResponse = regexp.MustCompile(`failed to do connect handshake, response: "HTTP/\S+ (\d+[\w ]*)`)

// describeConnError strips gRPC's wrapping from a connection error and explains common mistakes.
func describeConnError(text string) string {
	text = wireStatus.ReplaceAllString(text, "")
	if strings.HasSuffix(text, secure.ErrPlain.Error()) {
		return text + caHint
	}
	before, quoted, _ := strings.Cut(text, "connection error: desc = ")
	reason, err := strconv.Unquote(quoted)
	if err != nil {
		return text
	}
	lacksHTTP2 := strings.Contains(reason, "looked like an HTTP/1.1 header") ||
		strings.Contains(reason, "missing selected ALPN property")
	if lacksHTTP2 {
		reason = "the endpoint does not speak gRPC: use a node's client port (--listen-client) or an HTTP/2 proxy"
	}
	if strings.Contains(reason, "first record does not look like a TLS handshake") {
		reason = "the node does not use TLS: start it with --tls-cert, or connect without --tls-ca (client.WithTLS)"
	}
	if match := proxyResponse.FindStringSubmatch(reason); match != nil {
		reason = "the proxy responded with " + match[1]
	}
	reason = strings.TrimPrefix(strings.TrimPrefix(reason, "transport: "), "Error while dialing: ")
	return before + reason
}

// isTLSMismatch reports whether the client and the node have incompatible TLS settings, which no
// retry can fix. It inspects the error text, because gRPC exposes the reason in no other way.
func isTLSMismatch(err error) bool {
	text := err.Error()
	return strings.Contains(text, "authentication handshake failed: tls:") || strings.Contains(text, "x509:") ||
		strings.Contains(text, secure.ErrPlain.Error()) || errors.Is(err, errPlaintextToken)
}
