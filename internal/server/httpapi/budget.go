package httpapi

import (
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// smallBodyBytes is the size up to which a body is covered by the limit on requests in flight.
	smallBodyBytes = 16 << 10
	// memoryTimeout is how long a request waits for memory.
	memoryTimeout = 5 * time.Second
	// writePieceBytes is the amount that a client must read to show that it has not stalled.
	writePieceBytes = 64 << 10
)

// isControl reports whether a request administers the cluster, maintains a registration or finishes
// begun work. Such requests do not compete with the same user's data traffic.
func (r *request) isControl() bool {
	path := idempotencykey.SentPath(r.URL)
	if strings.HasPrefix(path, "/v1/inbox/") {
		return !slices.Contains([]string{"process", "process-batch", "begin"}, r.workerCall())
	}
	_, clusterWide := pathPermissions[path]
	return clusterWide || strings.HasPrefix(path, "/v1/clients/")
}

// charge is memory that a request holds until its response is written.
type charge struct {
	account budget.Account
	size    int64
}

// wait reserves memory, and reports whether it became available in time.
func (c *charge) wait(ctx context.Context, size int64) bool {
	ctx, cancel := context.WithTimeout(ctx, memoryTimeout)
	defer cancel()
	if c.account.Wait(ctx, size) != nil {
		return false
	}
	c.size += size
	return true
}

// resize changes the reservation to the memory that is in use.
func (c *charge) resize(size int64) {
	if size > c.size {
		c.account.Charge(size - c.size)
	} else {
		c.account.Give(c.size - size)
	}
	c.size = size
}

func (c *charge) reject(what string) *problem.Details {
	c.account.Reject()
	return reject(kvoncev1.Code_BUSY, "too many large %s in flight for this user on this node; retry later", what)
}

// reserveBody waits for the memory of a request body of at most the given size, and returns the
// reader from which to read it.
func (r *request) reserveBody(w http.ResponseWriter, limit int64) (io.ReadCloser, *problem.Details) {
	size := r.ContentLength
	if size < 0 {
		size = limit
	}
	if size <= smallBodyBytes {
		return r.Body, nil
	}
	if !r.incoming.wait(r.Context(), size) {
		return nil, r.incoming.reject("requests")
	}
	return &chargedBody{r.Body, w, r.incoming.account}, nil
}

// chargedBody is a request body whose sender can be evicted while it sends nothing.
type chargedBody struct {
	io.ReadCloser
	w       http.ResponseWriter
	account budget.Account
}

// Read implements io.Reader.
func (b *chargedBody) Read(p []byte) (int, error) {
	defer b.account.Stall(func() bool { return http.NewResponseController(b.w).SetReadDeadline(time.Now()) == nil })()
	return b.ReadCloser.Read(p)
}

// reserveForWrite waits for the memory to encode a write's response. The write has run, so its
// response is sent even if the wait times out.
func (r *request) reserveForWrite(out *kvoncev1.Response) *kvoncev1.Response {
	if cost := r.responseCost(out); cost > 0 && !r.outgoing.wait(r.Context(), cost) {
		r.outgoing.resize(r.outgoing.size + cost)
	}
	return out
}

// callRead executes a read and reserves the memory of its response. If that takes a wait, it drops
// the response and reads again, so that a waiting request holds no data.
func (a *api) callRead(r *request, m *kvoncev1.Read) (*kvoncev1.Response, *problem.Details) {
	read := &kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: m}}
	out := a.node.Call(r.Context(), read)
	cost, held := r.responseCost(out), r.outgoing.size
	if cost == 0 || r.outgoing.account.TryTake(cost) {
		r.outgoing.size += cost
		return out, nil
	}
	if !r.outgoing.wait(r.Context(), cost) {
		return nil, r.outgoing.reject("responses")
	}
	out = a.node.Call(r.Context(), read)
	r.outgoing.resize(held + r.responseCost(out))
	return out, nil
}

// responseCost estimates the memory of a large response with its JSON form. It is 0 for a small
// one.
func (r *request) responseCost(out *kvoncev1.Response) int64 {
	size := out.SizeVT()
	if size <= smallBodyBytes {
		return 0
	}
	if r.operation.path == "/v1/kv/{key}" && !r.asJSON {
		return int64(size)
	}
	return int64(3*size + escapeBytes(out))
}

// escapeBytes returns how much longer the values in a response are in JSON.
func escapeBytes(out *kvoncev1.Response) (cost int) {
	escapes := func(kvs ...*kvoncev1.KeyValue) {
		for _, kv := range kvs {
			cost += jsonSize(string(kv.GetValue())) - len(kv.GetValue())
		}
	}
	escapes(out.GetRead().GetKvs()...)
	for _, op := range out.GetCommand().GetOps() {
		escapes(op.GetKvs()...)
		escapes(op.GetPrevious())
	}
	for _, one := range out.GetBatch() {
		cost += escapeBytes(one.Single(out))
	}
	return cost
}

// jsonSize returns an upper bound on the size of a key or value in JSON. Escapes can make it six
// times as large.
func jsonSize(s string) int {
	if !utf8.ValidString(s) {
		return (len(s) + 2) / 3 * 4 // base64
	}
	size := len(s)
	for i := range len(s) {
		switch c := s[i]; {
		case c < ' ' || c == '<' || c == '>' || c == '&':
			size += 5
		case c == '"' || c == '\\':
			size++
		case c == 0xe2: // the first byte of the line and paragraph separators
			size += 3
		}
	}
	return size
}

// chargedWriter is a ResponseWriter whose client can be evicted while the response holds memory.
type chargedWriter struct {
	http.ResponseWriter
	held *charge
}

// Write implements io.Writer.
func (w chargedWriter) Write(b []byte) (written int, err error) {
	if w.held.size == 0 {
		return w.ResponseWriter.Write(b)
	}
	evict := func() bool { return http.NewResponseController(w).SetWriteDeadline(time.Now()) == nil }
	for piece := range slices.Chunk(b, writePieceBytes) {
		end := w.held.account.Stall(evict)
		n, err := w.ResponseWriter.Write(piece)
		end()
		if written += n; err != nil {
			return written, err
		}
	}
	return written, nil
}

// Unwrap lets an http.ResponseController set deadlines.
func (w chargedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
