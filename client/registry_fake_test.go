package client

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// fakeRegistry is a minimal model of the cluster: the client registry's rules on top of a map of
// keys. It is as strict as the real registry.
type fakeRegistry struct {
	mu              sync.Mutex
	incarnation     []byte
	replaced        []byte // incarnation of the cluster that this one replaced
	last            *kvoncev1.Succession
	window          uint64
	responseQuota   int
	responsePadding int // bytes added to each stored response
	ttlMs           uint64
	maxClients      int

	index, revision, lastID uint64
	keys                    map[string][]byte
	clients                 map[uint64]*fakeClient
	tombstones              map[uint64]*fakeClient
	// ran maps each request to the number of times that it took effect.
	ran map[fakeRequest]int
	// effects counts how often each command took effect, across all clients and sequence numbers.
	effects map[string]int
	// messages holds the stored responses of completed messages, by message key.
	messages map[string]*kvoncev1.Response
	touches  int
	closes   []*kvoncev1.Close
}

type fakeRequest struct{ client, seq uint64 }

type fakeClient struct {
	id, first uint64
	verifier  string
	name      string
	ordered   bool
	sent      bool
	inherited bool // restored from the previous cluster
	responses map[uint64]*storedResponse
}

type storedResponse struct {
	fingerprint string
	response    *kvoncev1.Response
	acked       bool
}

func newFakeRegistry() *fakeRegistry {
	return &fakeRegistry{
		incarnation: []byte("0123456789abcdef"), window: 1024, responseQuota: 8 << 20, ttlMs: 300_000, maxClients: 1000,
		keys: map[string][]byte{}, clients: map[uint64]*fakeClient{}, tombstones: map[uint64]*fakeClient{},
		ran: map[fakeRequest]int{}, effects: map[string]int{}, messages: map[string]*kvoncev1.Response{},
	}
}

func refusal(code kvoncev1.Code) *kvoncev1.Response {
	return &kvoncev1.Response{Code: code, Outcome: kvoncev1.Outcome_REFUSED, Message: "refused by the script"}
}

// apply processes a request as the cluster's state machine would.
func (g *fakeRegistry) apply(id uint64, secret []byte, r *kvoncev1.Request) *kvoncev1.Response {
	g.mu.Lock()
	defer g.mu.Unlock()
	out := g.decide(id, string(hashOf(secret)), r)
	out.Tag = r.GetTag()
	return out
}

func (g *fakeRegistry) decide(id uint64, verifier string, r *kvoncev1.Request) *kvoncev1.Response {
	g.index++
	switch k := r.GetKind().(type) {
	case *kvoncev1.Request_Write:
		return g.request(id, verifier, k.Write.GetSequence(), k.Write.GetProgress(), k.Write.GetSalt(), k.Write.GetCommand(), false)
	case *kvoncev1.Request_Cancel:
		return g.request(id, verifier, k.Cancel.GetSequence(), k.Cancel.GetProgress(), k.Cancel.GetSalt(), k.Cancel.GetCommand(), true)
	case *kvoncev1.Request_Touch:
		g.touches++
		return g.touch(id, verifier, k.Touch.GetProgress())
	case *kvoncev1.Request_Register:
		return g.register(k.Register)
	case *kvoncev1.Request_Close:
		return g.close(id, verifier, k.Close)
	case *kvoncev1.Request_Unregistered:
		return g.run(k.Unregistered)
	case *kvoncev1.Request_Read:
		return g.read(k.Read)
	}
	return refusal(kvoncev1.Code_INVALID_ARGUMENT)
}

func (g *fakeRegistry) decided(code kvoncev1.Code, o kvoncev1.Outcome) *kvoncev1.Response {
	return &kvoncev1.Response{Code: code, Outcome: o, Index: g.index, Term: 1}
}

// find returns a registered client. If the client does not exist or the secret is wrong, it returns
// the response to send instead.
func (g *fakeRegistry) find(id uint64, verifier string, seq uint64) (*fakeClient, *kvoncev1.Response) {
	if c, ok := g.clients[id]; ok {
		if c.verifier != verifier {
			return nil, refusal(kvoncev1.Code_WRONG_SECRET)
		}
		return c, nil
	}
	t, ok := g.tombstones[id]
	switch {
	case !ok:
		return nil, g.decided(kvoncev1.Code_UNKNOWN_CLIENT, kvoncev1.Outcome_UNKNOWN)
	case t.verifier != verifier:
		return nil, refusal(kvoncev1.Code_WRONG_SECRET)
	case t.inherited && seq < t.first:
		return nil, g.decided(kvoncev1.Code_STALE_SEQUENCE, kvoncev1.Outcome_UNKNOWN)
	case t.inherited && t.responses[seq] != nil:
		return nil, t.responses[seq].replay(t.responses[seq].fingerprint)
	case seq < t.first, t.inherited:
		return nil, g.decided(kvoncev1.Code_CLIENT_EXPIRED, kvoncev1.Outcome_UNKNOWN)
	}
	if a := t.responses[seq]; a != nil && a.response.Outcome == kvoncev1.Outcome_APPLIED {
		return nil, g.decided(kvoncev1.Code_CLIENT_EXPIRED, kvoncev1.Outcome_APPLIED)
	}
	return nil, g.decided(kvoncev1.Code_CLIENT_EXPIRED, kvoncev1.Outcome_NOT_APPLIED)
}

func (g *fakeRegistry) request(id uint64, verifier string, seq uint64, p *kvoncev1.Progress, salt []byte, cmd *kvoncev1.Command, cancel bool) *kvoncev1.Response {
	if seq == 0 || p.GetFirstOutstanding() == 0 || p.GetFirstOutstanding() > seq {
		return refusal(kvoncev1.Code_INVALID)
	}
	c, rejection := g.find(id, verifier, seq)
	if rejection != nil {
		return rejection
	}
	c.sent = true
	c.advance(p)
	fingerprint := commandFingerprint(salt, cmd)
	switch a := c.responses[seq]; {
	case seq < c.first:
		return g.decided(kvoncev1.Code_STALE_SEQUENCE, kvoncev1.Outcome_UNKNOWN)
	case a != nil:
		return a.replay(fingerprint)
	case seq-c.first >= g.window:
		return refusal(kvoncev1.Code_WINDOW_EXCEEDED)
	case cancel:
		out := g.decided(kvoncev1.Code_CANCELLED, kvoncev1.Outcome_NOT_APPLIED)
		c.responses[seq] = &storedResponse{fingerprint, out, false}
		return proto.CloneOf(out)
	case c.ordered && seq != c.next():
		out := refusal(kvoncev1.Code_OUT_OF_ORDER)
		out.ExpectedSequence = c.next()
		return out
	case seq != c.first && c.bytes()+storedOverhead > g.responseQuota:
		return refusal(kvoncev1.Code_ANSWERS_FULL)
	}
	g.ran[fakeRequest{id, seq}]++
	out := g.run(cmd)
	out.Message += strings.Repeat(" ", g.responsePadding)
	c.responses[seq] = &storedResponse{fingerprint, out, false}
	return proto.CloneOf(out)
}

func commandFingerprint(salt []byte, cmd *kvoncev1.Command) string {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(cmd)
	if err != nil {
		panic(err)
	}
	return fmt.Sprintf("%x", sha256.Sum256(append(slices.Clone(salt), b...)))
}

func (a *storedResponse) replay(fingerprint string) *kvoncev1.Response {
	out := proto.CloneOf(a.response)
	out.Replayed = true
	switch {
	case fingerprint != a.fingerprint:
		return &kvoncev1.Response{Code: kvoncev1.Code_SEQUENCE_REUSED, Outcome: kvoncev1.Outcome_UNKNOWN}
	case a.acked:
		out.Code, out.Result = kvoncev1.Code_ANSWER_GONE, nil
	}
	return out
}

func (c *fakeClient) advance(p *kvoncev1.Progress) {
	c.first = max(c.first, p.GetFirstOutstanding())
	for seq, a := range c.responses {
		if seq < c.first {
			delete(c.responses, seq)
		}
		for _, r := range p.GetReceived() {
			a.acked = a.acked || (seq >= r.GetLow() && seq <= r.GetHigh())
		}
	}
}

func (c *fakeClient) next() uint64 {
	next := c.first
	for c.responses[next] != nil {
		next++
	}
	return next
}

func (c *fakeClient) bytes() (n int) {
	for _, a := range c.responses {
		n += storedOverhead
		if !a.acked {
			n += proto.Size(a.response)
		}
	}
	return n
}

func (g *fakeRegistry) touch(id uint64, verifier string, p *kvoncev1.Progress) *kvoncev1.Response {
	c, rejection := g.find(id, verifier, 1)
	if rejection != nil {
		return rejection
	}
	c.advance(p)
	return g.decided(kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED)
}

func (g *fakeRegistry) register(r *kvoncev1.Register) *kvoncev1.Response {
	for _, c := range g.clients {
		if c.verifier == string(r.GetVerifier()) {
			if c.sent || c.name != r.GetName() {
				return refusal(kvoncev1.Code_VERIFIER_USED)
			}
			return g.registration(c)
		}
	}
	if len(g.clients) >= g.maxClients {
		out := refusal(kvoncev1.Code_CLIENTS_FULL)
		out.RetryAfterMs = 20
		return out
	}
	g.lastID++
	c := &fakeClient{id: g.lastID, first: 1, verifier: string(r.GetVerifier()), name: r.GetName(), ordered: r.GetOrdered(),
		responses: map[uint64]*storedResponse{}}
	g.clients[c.id] = c
	return g.registration(c)
}

func (g *fakeRegistry) registration(c *fakeClient) *kvoncev1.Response {
	out := g.decided(kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED)
	out.Result = &kvoncev1.Response_Registered{Registered: &kvoncev1.Registered{ClientId: c.id, TtlMs: g.ttlMs,
		Window: g.window, Ordered: c.ordered, Incarnation: g.incarnation}}
	return out
}

func (g *fakeRegistry) close(id uint64, verifier string, r *kvoncev1.Close) *kvoncev1.Response {
	c, rejection := g.find(id, verifier, r.GetFirstOutstanding())
	if rejection != nil {
		return rejection
	}
	g.closes = append(g.closes, r)
	c.advance(&kvoncev1.Progress{FirstOutstanding: r.GetFirstOutstanding()})
	delete(g.clients, id)
	if len(c.responses) > 0 || r.GetUnresolved() {
		g.tombstones[id] = c
	}
	return g.decided(kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED)
}

// expire replaces all clients with tombstones.
func (g *fakeRegistry) expire() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for id, c := range g.clients {
		g.tombstones[id] = c
	}
	clear(g.clients)
}

// restoreAs simulates a restore: a cluster with a new incarnation replaces this one and keeps all
// of its data.
func (g *fakeRegistry) restoreAs(incarnation string) {
	g.expire()
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, t := range g.tombstones {
		t.inherited = true
	}
	g.replaced, g.incarnation, g.last = g.incarnation, []byte(incarnation), &kvoncev1.Succession{LastIndex: g.index, LastTerm: 1}
}

// wipe deletes all clients and tombstones.
func (g *fakeRegistry) wipe() {
	g.mu.Lock()
	defer g.mu.Unlock()
	clear(g.clients)
	clear(g.tombstones)
}

// view returns a copy of the state that tests inspect, which is safe to read while the nodes are
// running.
func (g *fakeRegistry) view() *fakeRegistry {
	g.mu.Lock()
	defer g.mu.Unlock()
	return &fakeRegistry{keys: maps.Clone(g.keys), clients: maps.Clone(g.clients), tombstones: maps.Clone(g.tombstones),
		effects: maps.Clone(g.effects), closes: slices.Clone(g.closes)}
}

func (g *fakeRegistry) set(key, value string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.keys[key] = []byte(value)
}

// run applies a command to the keys and returns its response.
func (g *fakeRegistry) run(cmd *kvoncev1.Command) *kvoncev1.Response {
	g.effects[cmd.String()]++
	op := &kvoncev1.OpResult{}
	switch k := cmd.GetKind().(type) {
	case *kvoncev1.Command_Put:
		g.keys[string(k.Put.GetKey())] = k.Put.GetValue()
	case *kvoncev1.Command_Append:
		key := string(k.Append.GetKey())
		g.keys[key] = append(slices.Clone(g.keys[key]), k.Append.GetSuffix()...)
		op.Length = uint64(len(g.keys[key]))
	case *kvoncev1.Command_Increment:
		key := string(k.Increment.GetKey())
		n, err := strconv.ParseInt(string(g.keys[key]), 10, 64)
		if err != nil && g.keys[key] != nil {
			return g.decided(kvoncev1.Code_NOT_A_NUMBER, kvoncev1.Outcome_NOT_APPLIED)
		}
		op.Number = n + k.Increment.GetDelta()
		g.keys[key] = strconv.AppendInt(nil, op.Number, 10)
	case *kvoncev1.Command_Delete:
		key := string(k.Delete.GetKey())
		if _, ok := g.keys[key]; ok {
			op.Deleted = 1
		}
		delete(g.keys, key)
	case *kvoncev1.Command_Txn:
		return g.txn(k.Txn)
	case *kvoncev1.Command_Inbox:
		return g.process(k.Inbox)
	}
	g.revision++
	return g.commandResult(true, op)
}

func (g *fakeRegistry) commandResult(succeeded bool, ops ...*kvoncev1.OpResult) *kvoncev1.Response {
	out := g.decided(kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED)
	out.Result = &kvoncev1.Response_Command{Command: &kvoncev1.CommandResult{Revision: g.revision, Succeeded: succeeded, Ops: ops}}
	return out
}

// txn applies a transaction. It supports only value and existence comparisons, and put operations.
func (g *fakeRegistry) txn(t *kvoncev1.Txn) *kvoncev1.Response {
	ok := true
	for _, c := range t.GetCompares() {
		value, found := g.keys[string(c.GetKey())]
		switch k := c.GetTarget().(type) {
		case *kvoncev1.Compare_Value:
			ok = ok && found && string(value) == string(k.Value)
		case *kvoncev1.Compare_Exists:
			ok = ok && found == k.Exists
		}
	}
	if !ok {
		return g.commandResult(false)
	}
	g.revision++
	for _, o := range t.GetThenOps() {
		g.keys[string(o.GetPut().GetKey())] = o.GetPut().GetValue()
	}
	return g.commandResult(true, &kvoncev1.OpResult{})
}

func (g *fakeRegistry) read(r *kvoncev1.Read) *kvoncev1.Response {
	out := g.decided(kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED)
	result := &kvoncev1.ReadResult{Revision: g.revision}
	out.Result = &kvoncev1.Response_Read{Read: result}
	if k := r.GetGet(); k != nil {
		if v, ok := g.keys[string(k.GetKey())]; ok {
			result.Kvs = []*kvoncev1.KeyValue{{Key: k.GetKey(), Value: v}}
		}
		return out
	}
	var found []string
	for key := range g.keys {
		if key >= string(r.GetRange().GetStart()) && (len(r.GetRange().GetEnd()) == 0 || key < string(r.GetRange().GetEnd())) {
			found = append(found, key)
		}
	}
	slices.Sort(found)
	const page = 2
	if len(found) > page {
		found, result.More = found[:page], true
	}
	for _, key := range found {
		result.Kvs = append(result.Kvs, &kvoncev1.KeyValue{Key: []byte(key), Value: g.keys[key]})
	}
	return out
}

// process handles an inbox call. It supports only Process, and ignores the consumer name.
func (g *fakeRegistry) process(m *kvoncev1.InboxCall) *kvoncev1.Response {
	if done, ok := g.messages[string(m.GetMessageKey())]; ok {
		out := proto.CloneOf(done)
		out.GetCommand().GetInbox().Status = kvoncev1.InboxResult_DUPLICATE
		return out
	}
	out := g.run(&kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: m.GetProcess().GetTxn()}})
	out.GetCommand().Inbox = &kvoncev1.InboxResult{Status: kvoncev1.InboxResult_PROCESSED, Result: m.GetProcess().GetResult()}
	g.messages[string(m.GetMessageKey())] = proto.CloneOf(out)
	return out
}

// setIncarnation changes the cluster's incarnation and returns the previous one.
func (g *fakeRegistry) setIncarnation(incarnation []byte) (previous []byte) {
	g.mu.Lock()
	defer g.mu.Unlock()
	previous, g.incarnation = g.incarnation, incarnation
	return previous
}

// storedOverhead is what a cluster counts for each stored response, in addition to its size.
const storedOverhead = 128

func hashOf(secret []byte) []byte {
	sum := sha256.Sum256(secret)
	return sum[:]
}
