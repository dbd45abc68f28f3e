//go:build unix

package conformance

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

const watchRoute = "/v1/watch"

type batch struct {
	Events []struct {
		Type     string `json:"type"`
		Key      []byte `json:"key"`
		Revision uint64 `json:"revision,string"`
		Entry    *entry `json:"entry"`
	} `json:"events"`
	Revision             uint64 `json:"revision,string"`
	Reset, Listing, More bool
}

// describe returns "put KEY=VALUE" or "TYPE KEY" for each event.
func (b batch) describe() (events []string) {
	for _, e := range b.Events {
		text := e.Type + " " + string(e.Key)
		if e.Entry != nil {
			text += "=" + string(e.Entry.Value)
		}
		events = append(events, text)
	}
	return events
}

// startWatch returns once the watch has started.
func (c *client) startWatch(options object) *call {
	w := c.send("watch", object{"progress": true}, options)
	w.await("batch")
	return w
}

func (c *call) batches() (batches []batch) {
	for _, l := range c.eventsNamed("batch") {
		batches = append(batches, l.Batch)
	}
	return batches
}

// changes returns the watch events that are not part of a listing.
func (c *call) changes() (events []string) {
	for _, b := range c.batches() {
		if !b.Listing {
			events = append(events, b.describe()...)
		}
	}
	return events
}

func (c *call) awaitChanges(n int) {
	c.t.Helper()
	eventually(c.t, fmt.Sprintf("%v has %d changes", c, n), func() bool { return c.finished() || len(c.changes()) >= n })
}

// endsWithChanges waits for the expected changes, closes the watch, and checks that exactly those
// changes arrived.
func (c *call) endsWithChanges(want ...string) {
	c.t.Helper()
	c.awaitChanges(len(want))
	c.proceed()
	c.succeeds()
	require.Equal(c.t, want, c.changes(), "%v", c)
}

// awaitListing returns the first complete listing.
func (c *call) awaitListing() (events []string) {
	c.t.Helper()
	last := func(b batch) bool { return b.Listing && !b.More }
	eventually(c.t, "the listing is complete", func() bool { return c.finished() || slices.ContainsFunc(c.batches(), last) })
	batches := c.batches()
	for _, b := range batches[:slices.IndexFunc(batches, last)+1] {
		if b.Reset {
			events = nil
		}
		events = append(events, b.describe()...)
	}
	return events
}

// write puts a key without the SDK, and returns the event that describes it.
func (e *env) write(key, value string) string {
	header := http.Header{"Authorization": {"Bearer " + e.cluster.tokens["root"]}, "Idempotency-Key": {rand.Text()}}
	response, err := e.cluster.exchange(httpRequest{http.MethodPut, "/v1/kv/" + url.PathEscape(key), header, []byte(value)})
	require.NoError(e, err)
	require.Less(e, response.status, 300, "%s", response.body)
	return "put " + key + "=" + value
}

// large is a value that is large enough to fill one watch frame.
var large = strings.Repeat("v", 50<<10)

func (e *env) writeLargeKeys() (events []string) {
	for _, name := range []string{"a", "b", "c"} {
		events = append(events, e.write(e.key(name), large))
	}
	return events
}

// relay forwards a watch stream from a node, and stops after the given number of bytes.
func relay(limit int64) fault {
	return func(x *transit) {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		go func() { <-x.clientGone; cancel() }()
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, x.proxy.cluster.urls()[0]+x.request.uri, nil)
		if err != nil {
			dropRequest(x)
		}
		request.Header = x.request.header
		response, err := x.proxy.cluster.http.Do(request)
		if err != nil {
			dropRequest(x)
		}
		defer response.Body.Close()
		maps.Copy(x.w.Header(), response.Header)
		x.w.WriteHeader(response.StatusCode)
		_, _ = io.Copy(flushing{x.w}, io.LimitReader(response.Body, limit)) // either side may disconnect
	}
}

var relayAll = relay(1 << 40)

type flushing struct{ http.ResponseWriter }

func (f flushing) Write(b []byte) (int, error) {
	defer f.ResponseWriter.(http.Flusher).Flush()
	return f.ResponseWriter.Write(b)
}

func testWatchSelection(e *env) {
	odd := e.key("b \xff+&%")
	byKey, byPrefix := e.startWatch(object{"key": binary(odd)}), e.startWatch(object{"prefix": e.key("")})
	byRange := e.startWatch(object{"start": e.key("b"), "end": e.key("c")})
	a, b := e.write(e.key("a"), "\ufeff\n\nid: 1\r\u0085\u2028"), e.write(odd, "\x00\xff")
	e.send("delete", object{"key": binary(odd)}).succeeds()
	e.put(e.key("c"), "", object{"ttl_ms": 1}).succeeds()
	all := []string{a, b, "delete " + odd, "put " + e.key("c") + "=", "expire " + e.key("c")}
	byPrefix.endsWithChanges(all...)
	byKey.endsWithChanges(all[1:3]...)
	byRange.endsWithChanges(all[1:3]...)

	start := strconv.FormatUint(byPrefix.batches()[0].Revision, 10)
	e.send("watch", object{"prefix": e.key(""), "after": start}).endsWithChanges(all...)
	future := e.send("watch", object{"key": "k", "after": "18446744073709551615"}).failsWith(failure{Code: "INVALID_ARGUMENT"})
	require.Contains(e, future.Message, "18446744073709551615")
}

func testListingThenChanges(e *env) {
	existing := e.writeLargeKeys()
	c, p := e.proxied()
	p.next(watchRoute, relay(80<<10))
	p.always(watchRoute, relayAll)
	w := c.startWatch(object{"prefix": e.key(""), "listing": true})
	require.Equal(e, existing, w.awaitListing(), "an interrupted listing must start again")
	require.True(e, w.batches()[0].Reset)
	w.endsWithChanges(e.write(e.key("a"), "new"))
}

// In this test, connections close cleanly in the middle of a transaction that spans several frames.
func testCutConnections(e *env) {
	c, p := e.proxied()
	p.next(watchRoute, relay(1<<10), relay(60<<10), relay(110<<10), notReady, dropRequest)
	p.always(watchRoute, relayAll)
	w := c.startWatch(object{"prefix": e.key(""), "reset": false})
	want := []string{e.write(e.key("before"), "")}
	var puts []object
	for _, name := range []string{"a", "b", "c"} {
		puts, want = append(puts, object{"put": object{"key": e.key(name), "value": large}}), append(want, "put "+e.key(name)+"="+large)
	}
	e.send("txn", object{"then": puts}).succeeds()
	w.endsWithChanges(append(want, e.write(e.key("after"), ""))...)
	require.True(e, slices.ContainsFunc(w.batches(), func(b batch) bool { return len(b.Events) >= len(puts) }), "the transaction is split")
}

// asIfRestored simulates a restore. It cuts off a new watch in the middle of its first large event.
// When the client resumes the watch, it changes the cluster ID in the request. The fault does not
// rely on counting connections, because a client abandons a connection that is slow to start.
func asIfRestored(x *transit) {
	if _, revision, ok := strings.Cut(x.request.header.Get("Last-Event-ID"), "-"); ok {
		x.request.header = x.request.header.Clone()
		x.request.header.Set("Last-Event-ID", "00-"+revision)
	} else if !strings.Contains(x.request.uri, "&list") {
		relay(20 << 10)(x)
		return
	}
	relayAll(x)
}

func testWatchReset(e *env) {
	start := func(options object) *call {
		c, p := e.proxied()
		p.always(watchRoute, asIfRestored)
		return c.startWatch(options.with(object{"prefix": e.key("")}))
	}
	resetting, strict := start(object{"reset": true}), start(object{})
	existing := e.write(e.key("a"), large)
	strict.failsWith(failure{Code: "HISTORY_GONE", Status: http.StatusGone})
	require.Equal(e, []string{existing}, resetting.awaitListing())
	require.True(e, slices.ContainsFunc(resetting.batches(), func(b batch) bool { return b.Reset }))
	resetting.endsWithChanges(e.write(e.key("b"), "new"))
}

// A watch that resumed from its last regular heartbeat would be reset, although it has missed
// nothing. The node sends its progress just before it closes the connection.
func TestQuietWatchSurvivesAShutdown(t *testing.T) {
	sdks := installed(t).sdks(t) // Java has no watches.
	machine.take(t)
	c := startCluster(t, currentVersion(t), append(clustertest.Steady(), "--watch-history-bytes=64KiB")...)
	drivers := startDrivers(t, sdks, c)
	var watches []*call
	for _, d := range drivers {
		watcher := connect(t, d, c, object{"endpoints": c.urls()[:1]})
		watches = append(watches, watcher.startWatch(object{"key": "quiet", "heartbeat_ms": 60_000, "reset": false}))
	}
	e := newEnv(t, c, drivers[0])
	for range 10 {
		e.write("busy", large[:16<<10])
	}
	c.catchUp(t)
	require.NoError(t, c.members[0].Restart(t.Context()))
	clustertest.WaitReady(t, c.Cluster)
	change := e.write("quiet", "new")
	for _, w := range watches {
		w.endsWithChanges(change)
	}
}

func testWatchRevokedToken(e *env) {
	user := strings.ToLower(e.unique)
	e.cluster.kvclient(e.T, "user", "set", user, "reader")
	token := e.cluster.kvclient(e.T, "token", "create", user)
	e.cluster.catchUp(e.T)
	w := e.connect(object{"token": token}).startWatch(object{"prefix": e.key("")})
	e.cluster.kvclient(e.T, "user", "delete", user)
	e.write(e.key("secret"), "")
	require.NotContains(e, w.failsWith(failure{Code: "UNAUTHENTICATED", Status: http.StatusUnauthorized}).Message, token)
	require.Empty(e, w.changes())
}

func testConsistentListing(e *env) {
	type listing struct {
		Entries  []entry
		Revision uint64 `json:"revision,string"`
	}
	e.writeLargeKeys()
	c, p := e.proxied()
	p.next(watchRoute, relay(80<<10))
	p.always(watchRoute, relayAll)
	got := resultOf[listing](c.send("list_consistent", object{"prefix": e.key("")}))
	require.Len(e, got.Entries, 3)
	require.Equal(e, []string{e.key("c"), large}, []string{string(got.Entries[2].Key), string(got.Entries[2].Value)})
	require.GreaterOrEqual(e, got.Revision, got.Entries[2].ModRevision)
	require.Empty(e, resultOf[listing](e.send("list_consistent", object{"start": e.key("d"), "end": e.key("e")})).Entries)
}
