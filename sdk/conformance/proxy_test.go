//go:build unix

package conformance

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"log"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// proxy is an HTTPS endpoint in front of a cluster that records requests and injects faults.
type proxy struct {
	url     string
	cluster *cluster

	mu       sync.Mutex
	rules    []*rule
	requests []httpRequest
	// begins caches the response to each begin request, keyed by URI and body. The map is nil until
	// coalesceBegins is called.
	begins map[string]func() (httpResponse, error)
}

// rule applies a fault to requests whose URI starts with a route.
type rule struct {
	route     string
	fault     fault
	permanent bool
}

// Routes of the inbox calls. anyRoute matches every request.
const (
	anyRoute      = "/"
	beginRoute    = "/v1/inbox/begin/"
	extendRoute   = "/v1/inbox/extend/"
	completeRoute = "/v1/inbox/complete/"
)

// Routes of a client's writes. A session sends all of its writes as transactions.
const (
	keyRoute       = "/v1/kv/"
	incrementRoute = "/v1/incr/"
	txnRoute       = "/v1/txn"
)

var writeRoutes = []string{keyRoute, incrementRoute, txnRoute}

// startProxy starts a proxy with a certificate from the CA in certsDir.
func startProxy(t *testing.T, c *cluster, certsDir string) *proxy {
	certificate, err := tls.LoadX509KeyPair(filepath.Join(certsDir, "n1.crt"), filepath.Join(certsDir, "n1.key"))
	require.NoError(t, err)
	p := &proxy{cluster: c}
	server := newServer(t, p)
	server.TLS = &tls.Config{Certificates: []tls.Certificate{certificate}}
	server.Config.ErrorLog = log.New(io.Discard, "", 0) // failed handshakes are expected
	server.StartTLS()
	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	p.url = server.URL
	return p
}

// next applies the faults in order to the next requests for the route, one fault per request.
func (p *proxy) next(route string, faults ...fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range faults {
		p.rules = append(p.rules, &rule{route: route, fault: f})
	}
}

// always applies a fault to all requests for the route that no earlier rule matches, until
// proxy.heal is called.
func (p *proxy) always(route string, f fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rules = append(p.rules, &rule{route: route, fault: f, permanent: true})
}

func (p *proxy) heal() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rules = nil
}

// coalesceBegins forwards each begin request only once, and returns the same response to its
// retries. Otherwise a slow attempt could reach the cluster after the client has released its
// grant, and could acquire a second grant.
func (p *proxy) coalesceBegins() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.begins = map[string]func() (httpResponse, error){}
}

// exchangeOf returns the function that gets the cluster's response to a request.
func (p *proxy) exchangeOf(r httpRequest) func() (httpResponse, error) {
	exchange := func() (httpResponse, error) { return p.cluster.exchange(r) }
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.begins == nil || !strings.HasPrefix(r.uri, beginRoute) {
		return exchange
	}
	key := r.uri + " " + string(r.body)
	if p.begins[key] == nil {
		p.begins[key] = sync.OnceValues(exchange)
	}
	return p.begins[key]
}

// received returns the requests that the proxy has received so far for a route.
func (p *proxy) received(route string) []httpRequest {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(p.requests), func(r httpRequest) bool { return !strings.HasPrefix(r.uri, route) })
}

func (p *proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	request := httpRequest{r.Method, r.RequestURI, r.Header, body}
	p.record(request)(&transit{w: w, proxy: p, request: request, clientGone: r.Context().Done()})
}

// record saves a request and returns the fault to apply to it.
func (p *proxy) record(r httpRequest) fault {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.requests = append(p.requests, r)
	for i, rule := range p.rules {
		if strings.HasPrefix(r.uri, rule.route) {
			if !rule.permanent {
				p.rules = slices.Delete(p.rules, i, i+1)
			}
			return rule.fault
		}
	}
	return pass
}

// transit is a request that is passing through the proxy.
type transit struct {
	w          http.ResponseWriter
	proxy      *proxy
	request    httpRequest
	clientGone <-chan struct{}
}

// forward sends the request to the cluster and waits for a definitive response.
func (x *transit) forward() httpResponse {
	response, err := x.proxy.exchangeOf(x.request)()
	if err != nil {
		dropRequest(x)
	}
	// Copy the header, because faults modify it and retries may share the response.
	response.header = response.header.Clone()
	return response
}

func (x *transit) respond(r httpResponse) {
	maps.Copy(x.w.Header(), r.header)
	x.w.WriteHeader(r.status)
	_, _ = x.w.Write(r.body) // the client may have disconnected
}

// fault handles a request in place of the cluster.
type fault func(*transit)

func pass(x *transit) { x.respond(x.forward()) }

// passOnce is like pass, but also returns the responses that the proxy would otherwise retry.
func passOnce(x *transit) {
	c := x.proxy.cluster
	response, err := c.exchangeWith(context.Background(), c.urls()[0], x.request)
	if err != nil {
		dropRequest(x)
	}
	x.respond(response)
}

func dropRequest(*transit) { panic(http.ErrAbortHandler) }

func dropResponse(x *transit) {
	x.forward()
	dropRequest(x)
}

// hang neither forwards the request nor responds.
func hang(x *transit) {
	<-x.clientGone
	dropRequest(x)
}

func withholdResponse(x *transit) {
	x.forward()
	hang(x)
}

// truncateResponse closes the connection one byte before the end of a 200 response.
func truncateResponse(x *transit) {
	response := x.forward()
	response.status = http.StatusOK
	response.header.Set("Content-Length", strconv.Itoa(len(response.body)+1))
	x.respond(response)
	_ = http.NewResponseController(x.w).Flush() // the client may have disconnected
	dropRequest(x)
}

// errorPage replaces the response with a load balancer's HTML error page.
func errorPage(status int) fault {
	return func(x *transit) {
		x.forward()
		gatewayPage(status)(x)
	}
}

// gatewayPage is like errorPage, but does not forward the request.
func gatewayPage(status int) fault {
	return func(x *transit) {
		x.respond(httpResponse{status, http.Header{"Content-Type": {"text/html"}}, []byte("<h1>Upstream failed</h1>")})
	}
}

// reply responds with JSON without forwarding the request.
func reply(status int, body object) fault {
	contentType := "application/json"
	if status >= http.StatusBadRequest {
		contentType = "application/problem+json"
	}
	encoded, _ := json.Marshal(body) // the cases pass only strings and numbers
	return func(x *transit) { x.respond(httpResponse{status, http.Header{"Content-Type": {contentType}}, encoded}) }
}

func problem(status int, code, outcome string) fault {
	return reply(status, object{
		"status": status, "title": http.StatusText(status), "detail": "injected by the proxy", "code": code, "outcome": outcome,
	})
}

var notReady = problem(http.StatusServiceUnavailable, "NOT_READY", "refused")

// leadershipLost applies the request, but reports its outcome as unknown.
func leadershipLost(x *transit) {
	x.forward()
	problem(http.StatusGatewayTimeout, "LEADERSHIP_LOST", "unknown")(x)
}

// withToken forwards the request with a different token, as if the client's token had been changed.
func withToken(token string) fault {
	return func(x *transit) {
		x.request.header = x.request.header.Clone()
		x.request.header.Set("Authorization", "Bearer "+token)
		pass(x)
	}
}

// lostResponses are the ways in which the response to an applied request can be lost.
var lostResponses = []fault{
	dropResponse, truncateResponse, leadershipLost, errorPage(http.StatusBadGateway), errorPage(http.StatusServiceUnavailable),
}

// holdUntil delays requests until a channel is closed.
func holdUntil(released <-chan struct{}) fault {
	return func(x *transit) {
		select {
		case <-released:
			pass(x)
		case <-x.clientGone:
		}
	}
}
