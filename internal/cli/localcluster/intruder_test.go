package localcluster_test

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/wire/certs"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Each case is an unauthorized access attempt and the rejection that it must receive. The cluster
// keeps serving throughout.
func TestUnauthorizedAccessIsRejected(t *testing.T) {
	slow.Test(t)
	c := startSecured(t)
	l := startLightLoad(c.root, "n", 4)
	none, caller, node := c.trust, c.withClientCert(c.issueCert(c.dir, "reader", certs.Client)), c.withClientCert(c.issueCert(c.dir, "n9", certs.Node))
	foreign, expired := c.withClientCert(c.foreignCert()), c.withClientCert(c.expiredCert())
	registration, _ := RegisterRequest("root's", 0)
	id := c.register("root", registration)
	secret := Get("secret")
	large := Put("k", strings.Repeat("v", transport.MaxMessageBytes))
	require.Eventually(t, func() bool { return accessGranted.MatchString(c.call(none, "root", Put("k", "v"))) }, clustertest.ReadyTimeout, time.Millisecond)

	for name, x := range map[string]struct {
		want string
		try  func() string
	}{
		"plain text":                  {"takes TLS alone", func() string { return c.call(nil, "root", secret) }},
		"no certificate and no token": {"UNAUTHENTICATED", func() string { return c.call(none, "", secret) }},
		"certificate from another CA": {"unknown certificate authority", func() string { return c.call(foreign, "root", secret) }},
		"expired certificate":         {"expired certificate", func() string { return c.call(expired, "root", secret) }},
		"certificate of another user": {"user reader needs the read permission", func() string { return c.call(caller, "", secret) }},
		"wrong token":                 {"UNAUTHENTICATED", func() string { return c.call(none, "nobody", secret) }},
		"wrong token over HTTP":       {"401 ", func() string { return c.get("nobody", "/v1/kv/secret") }},
		"expired token":               {"UNAUTHENTICATED", func() string { return c.call(none, "retired", secret) }},
		"write by a read-only user":   {"user reader needs the write permission", func() string { return c.call(none, "reader", Put("open/k", "v")) }},
		"message that is too long":    {"ResourceExhausted", func() string { return c.call(none, "", large) }},
		"endless HTTP headers": {"cut off", func() string {
			return flood(c.dial(none, c.node().HTTPAddress()), "GET / HTTP/1.1\r\n", "More: "+strings.Repeat("x", 4000)+"\r\n")
		}},
		"endless HTTP/2 headers": {"cut off", func() string {
			begin, more := endlessHeaders(t)
			return flood(c.dial(none, c.node().ClientAddress(), "h2"), begin, more)
		}},
		"another user's client ID with a guessed secret": {"WRONG_SECRET", func() string {
			out, err := c.roundTrip(none, "reader", &kvoncev1.Hello{ClientId: id, Secret: make([]byte, 16)}, Keepalive(1))
			return fmt.Sprint(out, err)
		}},
		"replayed registration": {"another client", func() string {
			if c.register("reader", registration) == id {
				return "the same client"
			}
			return "another client"
		}},
		"peer in plain text":                      {"no hello", func() string { return c.join(nil, hello("kvonce")) }},
		"peer without a certificate":              {"certificate required", func() string { return c.join(none, hello("kvonce")) }},
		"peer with the certificate of a user":     {"bad certificate", func() string { return c.join(caller, hello("kvonce")) }},
		"peer with a certificate from another CA": {"unknown certificate authority", func() string { return c.join(foreign, hello("kvonce")) }},
		"node of another cluster":                 {`belongs to cluster "other"`, func() string { return c.join(node, hello("other")) }},
	} {
		t.Run(name, func(t *testing.T) {
			c.requireRejected(t, x.want, x.try)
			l.progress(t, 50)
		})
	}
	t.Run("path traversal out of a prefix", func(t *testing.T) { testPathTraversal(t, c) })
	l.finish(t, c.root, "n")
	clustertest.WaitReady(t, c.Cluster)
	for _, n := range c.Nodes() {
		require.Equal(t, 1, n.State().Starts, n.ID())
	}
}

// accessGranted matches the result of an attempt that was not rejected. For an accepted peer, the
// result is an empty rejection reason.
var accessGranted = regexp.MustCompile(`^$|^2\d\d |response:{[^}]*code: *OK\b|the same client|` + regexp.QuoteMeta(secretValue))

// requireRejected calls the try function at least once per node, and repeats it until a result
// contains the wanted text, because some requests are rejected only by the leader. No attempt may
// be granted access.
func (c *securedCluster) requireRejected(t *testing.T, want string, try func() string) {
	t.Helper()
	end := time.Now().Add(clustertest.ReadyTimeout)
	for tries, refused := 0, false; !refused || tries < len(c.Nodes()); tries++ {
		got := try()
		require.NotRegexp(t, accessGranted, got)
		refused = refused || strings.Contains(got, want)
		require.True(t, refused || time.Now().Before(end), "%q not found in %.500s", want, got)
	}
}

// testPathTraversal checks that a user who may read only the prefix "open/" cannot reach another
// key through path traversal or encoding tricks. Keys are not normalized, so most of these paths
// name a key that does not exist.
func testPathTraversal(t *testing.T, c *securedCluster) {
	for path, status := range map[string]string{
		"/v1/kv/secret":                    "403",
		"/v1/kv/%73ecret":                  "403",
		"/v1/kv/Open/secret":               "403",
		"/v1/kv/open%5Csecret":             "403",
		"/v1/kv/./open/secret":             "403",
		"/v1/kv//open/../secret":           "403",
		"/v1/kv/open/../secret":            "404",
		"/v1/kv/open%2F..%2Fsecret":        "404",
		"/v1/kv/open/%2e%2e/secret":        "404",
		"/v1/kv/open/%252e%252e/secret":    "404",
		"/v1/kv/open/..;/secret":           "404",
		"/v1/kv/open/%00/../../secret":     "404",
		"/v1/kv/open/../../../v1/status":   "404",
		"//v1/kv/secret":                   "404",
		"/V1/kv/secret":                    "404",
		"/livez/../v1/kv/secret":           "404",
		"/v1/kv":                           "403",
		"/v1/kv?prefix=open":               "403",
		"/v1/kv?prefix=open/&prefix=s":     "400",
		"/v1/kv?prefix=open/&start=secret": "403",
		"/v1/status":                       "403",
		"/v1/%73tatus":                     "404",
		"/v1/snapshot":                     "403",
	} {
		t.Run(path, func(t *testing.T) { c.requireRejected(t, status+" ", func() string { return c.get("reader", path) }) })
	}
}

// endlessHeaders returns the start of an HTTP/2 request, and a CONTINUATION frame that adds headers
// without ending the header block.
func endlessHeaders(t *testing.T) (begin, more string) {
	var b bytes.Buffer
	f := http2.NewFramer(&b, nil)
	method := bytes.Repeat([]byte{0x83}, 4000) // ":method: POST", repeated
	require.NoError(t, f.WriteSettings())
	require.NoError(t, f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: method}))
	begin = http2.ClientPreface + b.String()
	b.Reset()
	require.NoError(t, f.WriteContinuation(1, false, method))
	return begin, b.String()
}
