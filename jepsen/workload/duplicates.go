package workload

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// copyTimeout is the timeout for one attempt of a request.
	copyTimeout = time.Second
	// requestPause is the delay between requests. It is also the delay before a request is retried.
	requestPause = 20 * time.Millisecond
	// ackLag is how far the first outstanding sequence number trails the next one. The cluster
	// retains that many responses for late duplicates.
	ackLag = 8
)

// Copier is a client that uses the raw protocol. It sends each request to every node
// simultaneously, and resends the request long after the response has arrived. No matter how many
// duplicates race, the request must take effect once and always get the same response.
type Copier struct {
	Process  string
	Key      string
	Recorder *Recorder
	// Nodes holds a connection to each node's client port, by node ID.
	Nodes map[string]*grpc.ClientConn
	// Pause is the delay between requests. The default is 20 ms.
	Pause time.Duration

	id     uint64
	secret []byte
	sent   []*kvoncev1.Request // Every request except the last has a known outcome.
}

// CopyKey returns the key of the counter that copier i increments.
func CopyKey(i int) string { return "copies/" + strconv.Itoa(i) }

// Run increments the counter until ctx is done.
func (c *Copier) Run(ctx context.Context) {
	for ctx.Err() == nil {
		if c.id == 0 && !c.register(ctx, 0) {
			continue
		}
		c.step(context.WithoutCancel(ctx))
		Sleep(ctx, cmp.Or(c.Pause, requestPause))
	}
}

// Sleep waits for d, or until ctx is done.
func Sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

func (c *Copier) call(ctx context.Context, conn *grpc.ClientConn, hello *kvoncev1.Hello, r *kvoncev1.Request) *kvoncev1.Response {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	out, err := kvoncev1.NewKVClient(conn).Call(ctx, &kvoncev1.CallRequest{Hello: hello, Request: r})
	if err != nil {
		return nil
	}
	return out.GetResponse()
}

// register registers a new client with the given TTL, or with the cluster's default if ttl is 0. It
// reports whether it succeeded.
func (c *Copier) register(ctx context.Context, ttl time.Duration) bool {
	c.secret = make([]byte, 16)
	_, _ = rand.Read(c.secret) // never fails
	verifier := sha256.Sum256(c.secret)
	r := &kvoncev1.Register{Verifier: verifier[:], Name: "copies", TtlMs: uint64(ttl.Milliseconds())}
	for _, conn := range c.Nodes {
		out := c.call(ctx, conn, &kvoncev1.Hello{}, &kvoncev1.Request{Kind: &kvoncev1.Request_Register{Register: r}})
		if out.GetCode() == kvoncev1.Code_OK && out.GetRegistered() != nil {
			c.id, c.sent = out.GetRegistered().GetClientId(), nil
			return true
		}
	}
	Sleep(ctx, requestPause)
	return false
}

// next creates the next request and its history operation.
func (c *Copier) next() (*kvoncev1.Request, history.Operation) {
	sequence := uint64(len(c.sent)) + 1
	r := &kvoncev1.Request{Kind: &kvoncev1.Request_Write{Write: &kvoncev1.Write{Sequence: sequence, Salt: fmt.Appendf(nil, "salt-%08d", sequence),
		Progress: &kvoncev1.Progress{FirstOutstanding: max(sequence, ackLag) - ackLag + 1},
		Command:  &kvoncev1.Command{Kind: &kvoncev1.Command_Increment{Increment: &kvoncev1.Increment{Key: []byte(c.Key), Delta: 1}}}}}}
	c.sent = append(c.sent, r)
	return r, c.operation(sequence)
}

func (c *Copier) operation(sequence uint64) history.Operation {
	return history.Operation{ID: c.Recorder.NextID(), Process: c.Process, Client: c.id, Sequence: sequence, Kind: history.Increment, Key: c.Key,
		Argument: "1", Outcome: history.Unknown, Start: c.Recorder.Now()}
}

// step retries a new request until its outcome is known. It then resends two old requests: one
// whose response is still retained, and one whose response has been discarded. If the outcome of
// the new request is still unknown after the timeout, step abandons the client, because later
// requests must not acknowledge an unresolved request.
func (c *Copier) step(ctx context.Context) {
	r, op := c.next()
	for deadline := time.Now().Add(resolveTimeout); op.Outcome == history.Unknown && time.Now().Before(deadline); {
		c.sendToAll(ctx, r, &op)
		if op.Outcome == history.Unknown {
			Sleep(ctx, requestPause)
		}
	}
	c.record(op)
	if op.Outcome == history.Unknown {
		c.id = 0
		return
	}
	for _, ago := range []int{ackLag / 2, 2 * ackLag} {
		if i := len(c.sent) - 1 - ago; i >= 0 {
			late := c.operation(uint64(i) + 1)
			// Skip an unknown outcome, which means that the cluster no longer has a record of this
			// old request.
			if c.sendToAll(ctx, c.sent[i], &late); late.Outcome != history.Unknown {
				c.record(late)
			}
		}
	}
}

func (c *Copier) record(op history.Operation) {
	if op.Outcome != history.Unknown {
		op.End = c.Recorder.Now()
	}
	c.Recorder.Operation(op)
}

// sendToAll sends r to every node concurrently, and records the attempts in op.
func (c *Copier) sendToAll(ctx context.Context, r *kvoncev1.Request, op *history.Operation) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for node := range c.Nodes {
		wg.Go(func() {
			a := c.sendTo(ctx, r, node)
			mu.Lock()
			defer mu.Unlock()
			op.Attempts = append(op.Attempts, a)
			mergeOutcome(op, &a)
		})
	}
	wg.Wait()
}

func (c *Copier) sendTo(ctx context.Context, r *kvoncev1.Request, node string) history.Attempt {
	a := history.Attempt{Node: node, Outcome: history.Unknown, Start: c.Recorder.Now()}
	if out := c.call(ctx, c.Nodes[node], &kvoncev1.Hello{ClientId: c.id, Secret: c.secret}, r); out != nil {
		fillAttempt(&a, out)
		a.End = c.Recorder.Now()
	}
	return a
}

// fillAttempt copies a response into the given attempt. If the client has expired or the stored
// response was discarded, the response carries only the outcome and an error code.
func fillAttempt(a *history.Attempt, out *kvoncev1.Response) {
	a.Index, a.Term, a.Replayed = out.GetIndex(), out.GetTerm(), out.GetReplayed()
	if out.GetCode() != kvoncev1.Code_OK {
		a.Code = out.GetCode().String()
	}
	switch out.GetOutcome() {
	case kvoncev1.Outcome_APPLIED:
		a.Outcome = history.Applied
	case kvoncev1.Outcome_NOT_APPLIED:
		a.Outcome = history.Failed
	}
	if ops := out.GetCommand().GetOps(); a.Outcome == history.Applied && len(ops) > 0 {
		a.Revision, a.Number = out.GetCommand().GetRevision(), ops[0].GetNumber()
	}
}

// mergeOutcome copies an attempt's result into op in two cases: the attempt is the first with a
// known outcome, or the attempt has a full response while op has only an error code.
func mergeOutcome(op *history.Operation, a *history.Attempt) {
	if a.Outcome == history.Unknown || (op.Outcome != history.Unknown && (op.Code == "" || a.Code != "")) {
		return
	}
	op.Outcome, op.Code, op.Number = a.Outcome, a.Code, a.Number
	op.Index, op.Term, op.Revision, op.Node = a.Index, a.Term, a.Revision, a.Node
}
