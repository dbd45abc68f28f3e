package workload

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	postedPrefix, postedCounter = "posted/", "postings"
	// postsPerClient is below the default window, so that a client never has to acknowledge.
	postsPerClient = 1000
	// postJitter spreads the writes of the workers, which would otherwise share most log entries.
	postJitter = 100 * time.Millisecond
	// retriers is the number of concurrent retries during an inspection.
	retriers = 32
)

// Postings is the workload that restored states are compared with. It sends each Post operation
// once, with the raw protocol, and acknowledges no response. A state must therefore hold a response
// for each registered write and message that it includes.
type Postings struct {
	Recorder *Recorder
	Nodes    []*grpc.ClientConn // a connection to each node

	running sync.RWMutex // locked while the workload is suspended
	mu      sync.Mutex
	posters map[*Worker]*poster
	sent    map[string]*kvoncev1.CallRequest
}

// poster is the state of one worker.
type poster struct {
	Copier
	node     int // the index in Postings.Nodes of the presumed leader
	sequence uint64
}

// Workloads returns one workload for each way to send a write, and one that reads.
func (p *Postings) Workloads() (all []Workload) {
	p.posters, p.sent = map[*Worker]*poster{}, map[string]*kvoncev1.CallRequest{}
	for _, way := range []string{history.AsRegistered, history.AsMessage, history.AsUnregistered} {
		step := func(ctx context.Context, w *Worker) { p.post(ctx, w, way) }
		all = append(all, Workload{Name: way + "-posting", Step: step, Final: noFinalRead})
	}
	return append(all, Workload{Name: "tally", Step: p.tally, Final: noFinalRead})
}

func noFinalRead(context.Context, *Worker) error { return nil }

func (p *Postings) tally(ctx context.Context, w *Worker) {
	p.running.RLock()
	defer p.running.RUnlock()
	op := history.Operation{ID: p.Recorder.NextID(), Process: w.Process, Kind: history.Tally, Key: postedCounter,
		Outcome: history.Failed, Start: p.Recorder.Now()}
	read := &kvoncev1.Read{Kind: &kvoncev1.Read_Get{Get: &kvoncev1.Get{Key: []byte(postedCounter)}}}
	out := new(Copier).call(ctx, p.Nodes[w.Random.IntN(len(p.Nodes))], &kvoncev1.Hello{},
		&kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: read}})
	if op.End = p.Recorder.Now(); out.GetRead() != nil {
		op.Outcome, op.Index = history.Applied, out.GetIndex()
	}
	p.Recorder.Operation(op)
}

// Suspend waits for the writes in flight, and sends no more until resume is called. The workers
// then register again, because the cluster may have been replaced.
func (p *Postings) Suspend() (resume func()) {
	p.running.Lock()
	for _, s := range p.posters {
		s.id = 0
	}
	return p.running.Unlock
}

func (p *Postings) posterOf(w *Worker) *poster {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.posters[w] == nil {
		p.posters[w] = &poster{}
	}
	return p.posters[w]
}

func (p *Postings) post(ctx context.Context, w *Worker, way string) {
	Sleep(ctx, time.Duration(w.Random.Int64N(int64(postJitter))))
	p.running.RLock()
	defer p.running.RUnlock()
	s := p.posterOf(w)
	if !p.send(ctx, w, s, way) {
		s.node = (s.node + 1) % len(p.Nodes)
	}
}

// send reports whether the node applied a new write.
func (p *Postings) send(ctx context.Context, w *Worker, s *poster, way string) bool {
	conn := p.Nodes[s.node]
	if way == history.AsRegistered && (s.id == 0 || s.sequence == postsPerClient) {
		s.Copier, s.sequence = Copier{Nodes: map[string]*grpc.ClientConn{"": conn}}, 0
		if !s.register(ctx, time.Hour) {
			return false
		}
	}
	op := history.Operation{ID: p.Recorder.NextID(), Process: w.Process, Kind: history.Post, Argument: way}
	op.Key = fmt.Sprint(postedPrefix, op.ID)
	call := s.request(op.Key, way)
	if way != history.AsUnregistered {
		p.mu.Lock()
		p.sent[op.Key] = call
		p.mu.Unlock()
	}
	op.Start, op.Outcome = p.Recorder.Now(), history.Unknown
	out, a := s.call(ctx, conn, call.Hello, call.Request), history.Attempt{Outcome: history.Unknown}
	if fillAttempt(&a, out); out.GetOutcome() == kvoncev1.Outcome_REFUSED {
		a.Outcome = history.Failed // there is no other attempt
	}
	if mergeOutcome(&op, &a); op.Outcome != history.Unknown {
		op.End = p.Recorder.Now()
	}
	p.Recorder.Operation(op)
	return op.Outcome == history.Applied
}

func (s *poster) request(key, way string) *kvoncev1.CallRequest {
	txn := &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{
		{Kind: &kvoncev1.Op_Increment{Increment: &kvoncev1.Increment{Key: []byte(postedCounter), Delta: 1}}},
		{Kind: &kvoncev1.Op_Put{Put: &kvoncev1.Put{Key: []byte(key)}}},
	}}
	command := &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: txn}}
	if way == history.AsMessage {
		process := &kvoncev1.Process{Delivery: &kvoncev1.Delivery{Fingerprint: []byte(key)}, Txn: txn, Result: []byte(key)}
		command.Kind = &kvoncev1.Command_Inbox{Inbox: &kvoncev1.InboxCall{
			Consumer: []byte(postedCounter), MessageKey: []byte(key), Kind: &kvoncev1.InboxCall_Process{Process: process}}}
	}
	request := &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: command}}
	if way == history.AsRegistered {
		s.sequence++
		request.Kind = &kvoncev1.Request_Write{Write: &kvoncev1.Write{Sequence: s.sequence,
			Salt: fmt.Appendf(nil, "salt-%08d", s.sequence), Progress: &kvoncev1.Progress{FirstOutstanding: 1}, Command: command}}
		return &kvoncev1.CallRequest{Hello: &kvoncev1.Hello{ClientId: s.id, Secret: s.secret}, Request: request}
	}
	return &kvoncev1.CallRequest{Hello: &kvoncev1.Hello{}, Request: request}
}

// ReadPostings returns a cluster's ledger and counter. The workload must be suspended.
func ReadPostings(ctx context.Context, c *client.Client) (contents history.Contents, err error) {
	if contents.Revisions, err = readLedger(ctx, c, postedPrefix); err != nil {
		return contents, err
	}
	counter, err := c.Get(ctx, postedCounter)
	if errors.Is(err, client.ErrNotFound) {
		return contents, nil
	} else if err != nil {
		return contents, err
	}
	contents.Counter, err = strconv.ParseInt(string(counter.Value), 10, 64)
	return contents, err
}

// Retry sends every registered write and message again, and returns the responses that the cluster
// had stored. The cluster processes the other messages, so it must be a disposable one. The
// workload must be suspended.
func (p *Postings) Retry(ctx context.Context, conn *grpc.ClientConn) (map[string]history.StoredResponse, error) {
	stored := map[string]history.StoredResponse{}
	var mu sync.Mutex
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(retriers)
	for key, call := range p.sent {
		group.Go(func() error {
			out, err := callUntilAdmitted(ctx, conn, call)
			if err != nil {
				return fmt.Errorf("retry %s: %w", key, err)
			}
			result := out.GetCommand()
			duplicate := out.Replayed || result.GetInbox().GetStatus() == kvoncev1.InboxResult_DUPLICATE
			if duplicate && len(result.GetOps()) > 0 {
				mu.Lock()
				defer mu.Unlock()
				stored[key] = history.StoredResponse{
					Number: result.Ops[0].Number, Revision: result.Revision, Result: string(result.GetInbox().GetResult())}
			}
			return nil
		})
	}
	return stored, group.Wait()
}

// callUntilAdmitted repeats only refused attempts, because any other may have processed a message.
func callUntilAdmitted(ctx context.Context, conn *grpc.ClientConn, call *kvoncev1.CallRequest) (*kvoncev1.Response, error) {
	for ; ; Sleep(ctx, requestPause) {
		out, err := kvoncev1.NewKVClient(conn).Call(ctx, call)
		if err != nil || (out.Response != nil && out.Response.Outcome != kvoncev1.Outcome_REFUSED) {
			return out.GetResponse(), err
		}
	}
}
