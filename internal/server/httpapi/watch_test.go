package httpapi

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

type frames = []*kvoncev1.WatchResponse

// scripted is a stub node that responds to each watch with the next predefined list of frames.
type scripted struct {
	stubNode
	runs     []frames
	requests []watchStart
}

type watchStart struct {
	start, end string
	mode       kvoncev1.WatchRequest_Mode
	after      uint64
}

func (s *scripted) Watch(_ context.Context, r *kvoncev1.WatchRequest, send func(*kvoncev1.WatchResponse) error) error {
	s.requests = append(s.requests, watchStart{string(r.GetStart()), string(r.GetEnd()), r.GetMode(), r.GetAfterRevision()})
	for _, frame := range s.runs[len(s.requests)-1] {
		if err := send(frame); err != nil {
			return err
		}
	}
	return nil
}

func (s *scripted) get(query string, headers ...string) *httptest.ResponseRecorder {
	r, w := httptest.NewRequest(http.MethodGet, "/v1/watch?"+query, nil), httptest.NewRecorder()
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		r.Header.Set(name, value)
	}
	newAPI(s).ServeHTTP(w, r)
	return w
}

func script(runs ...frames) *scripted { return &scripted{runs: runs} }

func opening(revision uint64) *kvoncev1.WatchResponse {
	return &kvoncev1.WatchResponse{Incarnation: []byte{0xc1}, Revision: revision}
}

func deletions(revision uint64, partial bool, keys ...string) *kvoncev1.WatchResponse {
	frame := &kvoncev1.WatchResponse{Revision: revision, Partial: partial}
	for _, key := range keys {
		frame.Events = append(frame.Events, &kvoncev1.Event{Type: kvoncev1.Event_DELETE, Kv: &kvoncev1.KeyValue{Key: []byte(key)}})
	}
	return frame
}

func listed(revision uint64, partial bool) *kvoncev1.WatchResponse {
	events := []*kvoncev1.Event{{Type: kvoncev1.Event_PUT, Kv: someKey}}
	return &kvoncev1.WatchResponse{Listing: true, Revision: revision, Partial: partial, Events: events}
}

func failing(code kvoncev1.Code) *kvoncev1.WatchResponse {
	return &kvoncev1.WatchResponse{Error: errorResponse(code, kvoncev1.Outcome_REFUSED)}
}

// dispatched returns the events that an EventSource would dispatch, as "NAME LAST-EVENT-ID KEYS..."
// for each complete event.
func dispatched(t *testing.T, w *httptest.ResponseRecorder) (events []string) {
	require.Equal(t, http.StatusOK, w.Code, w.Body)
	var name, id, data string
	for line := range strings.Lines(strings.ReplaceAll(w.Body.String(), "\r", "\n")) {
		switch field, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), ": "); field {
		case "event":
			name = value
		case "id":
			id = value
		case "data":
			data += value + "\n"
		case "":
			var parsed struct{ Events []struct{ Key string } }
			require.NoError(t, json.Unmarshal([]byte(data), &parsed), data)
			event := name + " " + id
			for _, e := range parsed.Events {
				event += " " + e.Key
			}
			events, name, data = append(events, event), "", ""
		}
	}
	return events
}

func TestWatchParametersAreParsedAndValidated(t *testing.T) {
	for _, c := range []struct {
		query, id string
		want      watchStart
	}{
		{"key=a%FF", "", watchStart{"a\xff", "a\xff\x00", kvoncev1.WatchRequest_FROM_NOW, 0}},
		{"prefix=a&after=0", "", watchStart{"a", "b", kvoncev1.WatchRequest_AFTER_REVISION, 0}},
		{"start=a&end=c&list", "", watchStart{"a", "c", kvoncev1.WatchRequest_LIST_AND_FOLLOW, 0}},
		{"prefix=&list&follow=false", "", watchStart{"", "", kvoncev1.WatchRequest_LIST_ONLY, 0}},
		{"prefix=&list&follow=false", "listing", watchStart{"", "", kvoncev1.WatchRequest_LIST_ONLY, 0}},
		{"start=a&list", "c1-7", watchStart{"a", "", kvoncev1.WatchRequest_AFTER_REVISION, 7}},
		{"start=a&after=3", "c1-7", watchStart{"a", "", kvoncev1.WatchRequest_AFTER_REVISION, 7}},
		{"start=a&after=3", "listing", watchStart{"a", "", kvoncev1.WatchRequest_LIST_AND_FOLLOW, 0}},
	} {
		node := script(frames{opening(7)})
		require.Equal(t, http.StatusOK, node.get(c.query, "Last-Event-ID: "+c.id).Code, c.query)
		require.Equal(t, []watchStart{c.want}, node.requests, "%+v", c)
	}
	for _, query := range []string{"", "key=", "key=a&prefix=a", "prefix=a&end=b", "start=b&end=b", "key=a&after=-1",
		"key=a&list&after=1", "key=a&follow=false", "key=a&heartbeat=5", "key=a&limit=1"} {
		require.Equal(t, http.StatusBadRequest, script().get(query).Code, query)
	}
	for _, id := range []string{"7", "-7", "c1-", "zz-7", "c1-7-1"} {
		require.Equal(t, http.StatusBadRequest, script().get("key=a", "Last-Event-ID: "+id).Code, id)
	}
}

func TestWatchSendsEventIDsOnlyAtResumePoints(t *testing.T) {
	const hostile = "x\r\n\nid: 9\n\n"
	node := script(frames{opening(5), listed(5, true), listed(5, false), deletions(6, false),
		deletions(6, true), deletions(6, true, "a", "b"), deletions(6, true, "c"), deletions(7, false), deletions(8, false, hostile)})
	require.Equal(t, []string{"reset listing", "listing listing k", "listing c1-5 k", "heartbeat c1-6",
		"changes c1-7 a b c", "changes c1-8 " + hostile}, dispatched(t, node.get("prefix=&list")))
}

func TestWatchThatCannotResumeResetsOnlyIfAskedTo(t *testing.T) {
	for name, first := range map[string]*kvoncev1.WatchResponse{
		"lost history":       failing(kvoncev1.Code_HISTORY_GONE),
		"other cluster":      {Incarnation: []byte{0xc2}, Revision: 7},
		"revision in future": failing(kvoncev1.Code_INVALID_ARGUMENT),
	} {
		for _, query := range []string{"key=k&list", "key=k&reset", "key=k&after=3&reset=true"} {
			node := script(frames{first}, frames{opening(5), listed(5, false)})
			require.Equal(t, []string{"reset listing", "listing c1-5 k"}, dispatched(t, node.get(query, "Last-Event-ID: c1-7")), name)
			require.Equal(t, kvoncev1.WatchRequest_LIST_AND_FOLLOW, node.requests[1].mode)
		}
		for _, query := range []string{"key=k", "key=k&after=3", "key=k&list&reset=false"} {
			node := script(frames{first}, frames{opening(5), listed(5, false)})
			require.Equal(t, http.StatusGone, node.get(query, "Last-Event-ID: c1-7").Code, name)
		}
	}
}

func TestMidStreamWatchFailureCausesErrorEventOrReset(t *testing.T) {
	behind := frames{opening(1), failing(kvoncev1.Code_HISTORY_GONE)}
	require.Equal(t, []string{"start c1-1", "reset listing", "listing listing k"},
		dispatched(t, script(behind, frames{opening(5), listed(5, true)}).get("key=k&reset")))
	require.Equal(t, []string{"start c1-1", "failure c1-1"}, dispatched(t, script(behind).get("key=k")))
	for _, code := range []kvoncev1.Code{kvoncev1.Code_HISTORY_GONE, kvoncev1.Code_NOT_ALLOWED} {
		split := frames{opening(1), deletions(1, true, "a"), failing(code)}
		require.Equal(t, []string{"start c1-1"}, dispatched(t, script(split).get("key=k&reset")), "half a transaction is discarded")
	}
}

func TestEventSourceCanReconnectAfterTemporaryFailures(t *testing.T) {
	const accept = "Accept: text/event-stream"
	require.Equal(t, []string{"failure "}, dispatched(t, script(frames{failing(kvoncev1.Code_NOT_READY)}).get("key=k", accept)))
	require.Equal(t, http.StatusServiceUnavailable, script(frames{failing(kvoncev1.Code_NOT_READY)}).get("key=k", "Accept: */*").Code)
	require.Equal(t, http.StatusForbidden, script(frames{failing(kvoncev1.Code_NOT_ALLOWED)}).get("key=k", accept).Code)
}

// ticking is a node whose watches send a heartbeat every 50 s, which exceeds all of the server's
// timeouts.
type ticking struct {
	stubNode
	watches     atomic.Int64
	requiresTLS atomic.Bool
}

func (n *ticking) RequiresTLS() bool { return n.requiresTLS.Load() }

func (n *ticking) Watch(ctx context.Context, _ *kvoncev1.WatchRequest, send func(*kvoncev1.WatchResponse) error) error {
	n.watches.Add(1)
	defer n.watches.Add(-1)
	for {
		if err := send(opening(1)); err != nil {
			return err
		}
		select {
		case <-time.After(50 * time.Second):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func servePipes(t *testing.T, n Node, options ...Option) (*http.Server, func(path string) *http.Response) {
	server, listener := NewServer(n, prometheus.NewRegistry(), options...), make(pipeListener)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	return server, func(path string) *http.Response {
		near, far := net.Pipe()
		t.Cleanup(func() { _ = near.Close() })
		listener <- far
		_, err := io.WriteString(near, "GET "+path+" HTTP/1.1\r\nHost: localhost\r\n\r\n")
		require.NoError(t, err)
		response, err := http.ReadResponse(bufio.NewReader(near), nil)
		require.NoError(t, err)
		return response
	}
}

func TestWatchSurvivesServerTimeoutsButEndsWhenTLSIsRequired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := &ticking{}
		_, get := servePipes(t, node)
		time.AfterFunc(175*time.Second, func() { node.requiresTLS.Store(true) })
		body, err := io.ReadAll(get("/v1/watch?key=k").Body)
		require.NoError(t, err)
		require.Equal(t, 3, strings.Count(string(body), "event: heartbeat"))
		require.Contains(t, string(body), "requires TLS")
	})
}

func TestWatchesHaveTheirOwnLimitAndStalledOnesAreDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := &ticking{}
		_, get := servePipes(t, node, WithConnectionLimit(2*maxRequests))
		for range maxRequests {
			require.Equal(t, http.StatusOK, get("/v1/watch?key=k").StatusCode)
		}
		require.Equal(t, http.StatusServiceUnavailable, get("/v1/watch?key=k").StatusCode)
		require.Equal(t, http.StatusOK, get("/v1/status").StatusCode)
		time.Sleep(50*time.Second + stallTimeout - time.Second)
		require.EqualValues(t, maxRequests, node.watches.Load())
		time.Sleep(2 * time.Second)
		require.Zero(t, node.watches.Load())
		require.Equal(t, http.StatusOK, get("/v1/watch?key=k").StatusCode)
	})
}

func TestShutdownDoesNotWaitForWatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, get := servePipes(t, &ticking{})
		get("/v1/watch?key=blocked")
		time.Sleep(51 * time.Second)
		get("/v1/watch?key=idle")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.NoError(t, server.Shutdown(ctx))
	})
}

func TestShutdownSendsAQuietWatchItsProgress(t *testing.T) {
	memcluster.Run(t, 1, nil, func(t *testing.T, cluster *memcluster.Cluster) {
		server, get := servePipes(t, cluster.Leader().Service)
		stream, events := get("/v1/watch?prefix=quiet/"), make(chan []byte, 1)
		go func() {
			body, err := io.ReadAll(stream.Body)
			assert.NoError(t, err, "after an error, a browser discards the events that it has buffered")
			events <- body
		}()
		put := httptest.NewRecorder()
		server.Handler.ServeHTTP(put, httptest.NewRequest(http.MethodPut, "/v1/kv/other", nil))
		require.Equal(t, http.StatusCreated, put.Code)
		synctest.Wait()
		require.NoError(t, server.Shutdown(t.Context()))
		require.Regexp(t, `event: heartbeat\ndata: {"revision":1}\nid: \w+-1\n\n$`, string(<-events))
	})
}

// A real node stops its replica before its HTTP server.
func TestStoppingReplicaSendsAQuietWatchItsProgress(t *testing.T) {
	memcluster.Run(t, 1, nil, func(t *testing.T, cluster *memcluster.Cluster) {
		leader := cluster.Leader()
		server, get := servePipes(t, leader.Service)
		stream := get("/v1/watch?prefix=quiet/")
		put := httptest.NewRecorder()
		server.Handler.ServeHTTP(put, httptest.NewRequest(http.MethodPut, "/v1/kv/other", nil))
		require.Equal(t, http.StatusCreated, put.Code)
		synctest.Wait()
		leader.Replica.Watches().Interrupt(replica.ErrShuttingDown)
		events, err := io.ReadAll(stream.Body)
		require.NoError(t, err)
		require.Contains(t, string(events), "event: heartbeat\ndata: {\"revision\":1}\n")
	})
}
