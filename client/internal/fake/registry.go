package fake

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

// Registry is a minimal model of the cluster: the client registry's rules on top of a map of
// keys. It is as strict as the real registry.
type Registry struct {
	Mu              sync.Mutex
	ClusterID       []byte
	replaced        []byte // ID of the cluster that this one replaced
	Last            *kvoncev1.Succession
	Window          uint64
	ResponseQuota   int
	ResponsePadding int // bytes added to each stored response
	TtlMs           uint64
	MaxClients      int

	Index, revision, lastID uint64
	Keys                    map[string][]byte
	Clients                 map[uint64]*Client
	Tombstones              map[uint64]*Client
	// ran maps each request to the number of times that it took effect.
	ran map[fakeRequest]int
	// Effects counts how often each command took effect, across all clients and sequence numbers.
	Effects map[string]int
	// Messages holds the stored responses of completed messages, by message key.
	Messages map[string]*kvoncev1.Response
	touches  int
	Closes   []*kvoncev1.Close
}

type fakeRequest struct{ client, seq uint64 }

// Client is a registered client.
type Client struct {
	id, First uint64
	verifier  string
	name      string
	ordered   bool
	sent      bool
	inherited bool // restored from the previous cluster
	Responses map[uint64]*storedResponse
}

type storedResponse struct {
	fingerprint string
	response    *kvoncev1.Response
	Acked       bool
}

// NewRegistry returns a registry without clients.
func NewRegistry() *Registry {
	return &Registry{
		ClusterID: []byte("0123456789abcdef"), Window: 1024, ResponseQuota: 8 << 20, TtlMs: 300_000, MaxClients: 1000,
		Keys: map[string][]byte{}, Clients: map[uint64]*Client{}, Tombstones: map[uint64]*Client{},
		ran: map[fakeRequest]int{}, Effects: map[string]int{}, Messages: map[string]*kvoncev1.Response{},
	}
}

// Rejection returns the response to a rejected request.
func Rejection(code kvoncev1.Code) *kvoncev1.Response {
	return &kvoncev1.Response{Code: code, Outcome: kvoncev1.Outcome_REFUSED, Message: "refused by the script"}
}

// Apply processes a request as the cluster's state machine would.
func (g *Registry) Apply(id uint64, secret []byte, r *kvoncev1.Request) *kvoncev1.Response {
	g.Mu.Lock()
	defer g.Mu.Unlock()
	out := g.decide(id, string(hashOf(secret)), r)
	out.Tag = r.GetTag()
	return out
}

func (g *Registry) decide(id uint64, verifier string, r *kvoncev1.Request) *kvoncev1.Response {
	g.Index++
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
	return Rejection(kvoncev1.Code_INVALID_ARGUMENT)
}

func (g *Registry) decided(code kvoncev1.Code, o kvoncev1.Outcome) *kvoncev1.Response {
	return &kvoncev1.Response{Code: code, Outcome: o, Index: g.Index, Term: 1}
}

// find returns a registered client. If the client does not exist or the secret is wrong, it returns
// the response to send instead.
func (g *Registry) find(id uint64, verifier string, seq uint64) (*Client, *kvoncev1.Response) {
	if c, ok := g.Clients[id]; ok {
		if c.verifier != verifier {
			return nil, Rejection(kvoncev1.Code_WRONG_SECRET)
		}
		return c, nil
	}
	t, ok := g.Tombstones[id]
	switch {
	case !ok:
		return nil, g.decided(kvoncev1.Code_UNKNOWN_CLIENT, kvoncev1.Outcome_UNKNOWN)
	case t.verifier != verifier:
		return nil, Rejection(kvoncev1.Code_WRONG_SECRET)
	case t.inherited && seq < t.First:
		return nil, g.decided(kvoncev1.Code_STALE_SEQUENCE, kvoncev1.Outcome_UNKNOWN)
	case t.inherited && t.Responses[seq] != nil:
		return nil, t.Responses[seq].replay(t.Responses[seq].fingerprint)
	case seq < t.First, t.inherited:
		return nil, g.decided(kvoncev1.Code_CLIENT_EXPIRED, kvoncev1.Outcome_UNKNOWN)
	}
	if a := t.Responses[seq]; a != nil && a.response.Outcome == kvoncev1.Outcome_APPLIED {
		return nil, g.decided(kvoncev1.Code_CLIENT_EXPIRED, kvoncev1.Outcome_APPLIED)
	}
	return nil, g.decided(kvoncev1.Code_CLIENT_EXPIRED, kvoncev1.Outcome_NOT_APPLIED)
}

func (g *Registry) request(id uint64, verifier string, seq uint64, p *kvoncev1.Progress, salt []byte, cmd *kvoncev1.Command, cancel bool) *kvoncev1.Response {
	if seq == 0 || p.GetFirstOutstanding() == 0 || p.GetFirstOutstanding() > seq {
		return Rejection(kvoncev1.Code_INVALID)
	}
	c, rejection := g.find(id, verifier, seq)
	if rejection != nil {
		return rejection
	}
	c.sent = true
	c.advance(p)
	fingerprint := commandFingerprint(salt, cmd)
	switch a := c.Responses[seq]; {
	case seq < c.First:
		return g.decided(kvoncev1.Code_STALE_SEQUENCE, kvoncev1.Outcome_UNKNOWN)
	case a != nil:
		return a.replay(fingerprint)
	case seq-c.First >= g.Window:
		return Rejection(kvoncev1.Code_WINDOW_EXCEEDED)
	case cancel:
		out := g.decided(kvoncev1.Code_CANCELLED, kvoncev1.Outcome_NOT_APPLIED)
		c.Responses[seq] = &storedResponse{fingerprint, out, false}
		return proto.CloneOf(out)
	case c.ordered && seq != c.next():
		out := Rejection(kvoncev1.Code_OUT_OF_ORDER)
		out.ExpectedSequence = c.next()
		return out
	case seq != c.First && c.bytes()+storedOverhead > g.ResponseQuota:
		return Rejection(kvoncev1.Code_ANSWERS_FULL)
	}
	g.ran[fakeRequest{id, seq}]++
	out := g.run(cmd)
	out.Message += strings.Repeat(" ", g.ResponsePadding)
	c.Responses[seq] = &storedResponse{fingerprint, out, false}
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
	case a.Acked:
		out.Code, out.Result = kvoncev1.Code_ANSWER_GONE, nil
	}
	return out
}

func (c *Client) advance(p *kvoncev1.Progress) {
	c.First = max(c.First, p.GetFirstOutstanding())
	for seq, a := range c.Responses {
		if seq < c.First {
			delete(c.Responses, seq)
		}
		for _, r := range p.GetReceived() {
			a.Acked = a.Acked || (seq >= r.GetLow() && seq <= r.GetHigh())
		}
	}
}

func (c *Client) next() uint64 {
	next := c.First
	for c.Responses[next] != nil {
		next++
	}
	return next
}

func (c *Client) bytes() (n int) {
	for _, a := range c.Responses {
		n += storedOverhead
		if !a.Acked {
			n += proto.Size(a.response)
		}
	}
	return n
}

func (g *Registry) touch(id uint64, verifier string, p *kvoncev1.Progress) *kvoncev1.Response {
	c, rejection := g.find(id, verifier, 1)
	if rejection != nil {
		return rejection
	}
	c.advance(p)
	return g.decided(kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED)
}

func (g *Registry) register(r *kvoncev1.Register) *kvoncev1.Response {
	for _, c := range g.Clients {
		if c.verifier == string(r.GetVerifier()) {
			if c.sent || c.name != r.GetName() {
				return Rejection(kvoncev1.Code_VERIFIER_USED)
			}
			return g.registration(c)
		}
	}
	if len(g.Clients) >= g.MaxClients {
		out := Rejection(kvoncev1.Code_CLIENTS_FULL)
		out.RetryAfterMs = 20
		return out
	}
	g.lastID++
	c := &Client{id: g.lastID, First: 1, verifier: string(r.GetVerifier()), name: r.GetName(), ordered: r.GetOrdered(),
		Responses: map[uint64]*storedResponse{}}
	g.Clients[c.id] = c
	return g.registration(c)
}

func (g *Registry) registration(c *Client) *kvoncev1.Response {
	out := g.decided(kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED)
	out.Result = &kvoncev1.Response_Registered{Registered: &kvoncev1.Registered{ClientId: c.id, TtlMs: g.TtlMs,
		Window: g.Window, Ordered: c.ordered, Incarnation: g.ClusterID}}
	return out
}

func (g *Registry) close(id uint64, verifier string, r *kvoncev1.Close) *kvoncev1.Response {
	c, rejection := g.find(id, verifier, r.GetFirstOutstanding())
	if rejection != nil {
		return rejection
	}
	g.Closes = append(g.Closes, r)
	c.advance(&kvoncev1.Progress{FirstOutstanding: r.GetFirstOutstanding()})
	delete(g.Clients, id)
	if len(c.Responses) > 0 || r.GetUnresolved() {
		g.Tombstones[id] = c
	}
	return g.decided(kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED)
}

// Expire replaces all clients with tombstones.
func (g *Registry) Expire() {
	g.Mu.Lock()
	defer g.Mu.Unlock()
	for id, c := range g.Clients {
		g.Tombstones[id] = c
	}
	clear(g.Clients)
}

// RestoreAs simulates a restore: a cluster with a new ID replaces this one and keeps all
// of its data.
func (g *Registry) RestoreAs(clusterID string) {
	g.Expire()
	g.Mu.Lock()
	defer g.Mu.Unlock()
	for _, t := range g.Tombstones {
		t.inherited = true
	}
	g.replaced, g.ClusterID, g.Last = g.ClusterID, []byte(clusterID), &kvoncev1.Succession{LastIndex: g.Index, LastTerm: 1}
}

// Wipe deletes all clients and tombstones.
func (g *Registry) Wipe() {
	g.Mu.Lock()
	defer g.Mu.Unlock()
	clear(g.Clients)
	clear(g.Tombstones)
}

// View returns a copy of the state that tests inspect, which is safe to read while the nodes are
// running.
func (g *Registry) View() *Registry {
	g.Mu.Lock()
	defer g.Mu.Unlock()
	return &Registry{Keys: maps.Clone(g.Keys), Clients: maps.Clone(g.Clients), Tombstones: maps.Clone(g.Tombstones),
		Effects: maps.Clone(g.Effects), Closes: slices.Clone(g.Closes)}
}

// Set stores a key.
func (g *Registry) Set(key, value string) {
	g.Mu.Lock()
	defer g.Mu.Unlock()
	g.Keys[key] = []byte(value)
}

// run applies a command to the keys and returns its response.
func (g *Registry) run(cmd *kvoncev1.Command) *kvoncev1.Response {
	g.Effects[cmd.String()]++
	op := &kvoncev1.OpResult{}
	switch k := cmd.GetKind().(type) {
	case *kvoncev1.Command_Put:
		g.Keys[string(k.Put.GetKey())] = k.Put.GetValue()
	case *kvoncev1.Command_Append:
		key := string(k.Append.GetKey())
		g.Keys[key] = append(slices.Clone(g.Keys[key]), k.Append.GetSuffix()...)
		op.Length = uint64(len(g.Keys[key]))
	case *kvoncev1.Command_Increment:
		key := string(k.Increment.GetKey())
		n, err := strconv.ParseInt(string(g.Keys[key]), 10, 64)
		if err != nil && g.Keys[key] != nil {
			return g.decided(kvoncev1.Code_NOT_A_NUMBER, kvoncev1.Outcome_NOT_APPLIED)
		}
		op.Number = n + k.Increment.GetDelta()
		g.Keys[key] = strconv.AppendInt(nil, op.Number, 10)
	case *kvoncev1.Command_Delete:
		key := string(k.Delete.GetKey())
		if _, ok := g.Keys[key]; ok {
			op.Deleted = 1
		}
		delete(g.Keys, key)
	case *kvoncev1.Command_Txn:
		return g.txn(k.Txn)
	case *kvoncev1.Command_Inbox:
		return g.process(k.Inbox)
	}
	g.revision++
	return g.commandResult(true, op)
}

func (g *Registry) commandResult(succeeded bool, ops ...*kvoncev1.OpResult) *kvoncev1.Response {
	out := g.decided(kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED)
	out.Result = &kvoncev1.Response_Command{Command: &kvoncev1.CommandResult{Revision: g.revision, Succeeded: succeeded, Ops: ops}}
	return out
}

// txn applies a transaction. It supports only value and existence comparisons, and put operations.
func (g *Registry) txn(t *kvoncev1.Txn) *kvoncev1.Response {
	ok := true
	for _, c := range t.GetCompares() {
		value, found := g.Keys[string(c.GetKey())]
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
		g.Keys[string(o.GetPut().GetKey())] = o.GetPut().GetValue()
	}
	return g.commandResult(true, &kvoncev1.OpResult{})
}

func (g *Registry) read(r *kvoncev1.Read) *kvoncev1.Response {
	out := g.decided(kvoncev1.Code_OK, kvoncev1.Outcome_APPLIED)
	result := &kvoncev1.ReadResult{Revision: g.revision}
	out.Result = &kvoncev1.Response_Read{Read: result}
	if k := r.GetGet(); k != nil {
		if v, ok := g.Keys[string(k.GetKey())]; ok {
			result.Kvs = []*kvoncev1.KeyValue{{Key: k.GetKey(), Value: v}}
		}
		return out
	}
	var found []string
	for key := range g.Keys {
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
		result.Kvs = append(result.Kvs, &kvoncev1.KeyValue{Key: []byte(key), Value: g.Keys[key]})
	}
	return out
}

// process handles an inbox call. It supports only Process, and ignores the consumer name.
func (g *Registry) process(m *kvoncev1.InboxCall) *kvoncev1.Response {
	if done, ok := g.Messages[string(m.GetMessageKey())]; ok {
		out := proto.CloneOf(done)
		out.GetCommand().GetInbox().Status = kvoncev1.InboxResult_DUPLICATE
		return out
	}
	out := g.run(&kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: m.GetProcess().GetTxn()}})
	out.GetCommand().Inbox = &kvoncev1.InboxResult{Status: kvoncev1.InboxResult_PROCESSED, Result: m.GetProcess().GetResult()}
	g.Messages[string(m.GetMessageKey())] = proto.CloneOf(out)
	return out
}

// SetClusterID changes the cluster's ID and returns the previous one.
func (g *Registry) SetClusterID(clusterID []byte) (previous []byte) {
	g.Mu.Lock()
	defer g.Mu.Unlock()
	previous, g.ClusterID = g.ClusterID, clusterID
	return previous
}

// storedOverhead is what a cluster counts for each stored response, in addition to its size.
const storedOverhead = 128

func hashOf(secret []byte) []byte {
	sum := sha256.Sum256(secret)
	return sum[:]
}

// EachClient calls do for each registered client, while it holds the lock.
func (g *Registry) EachClient(do func(*Client)) {
	g.Mu.Lock()
	defer g.Mu.Unlock()
	for _, c := range g.Clients {
		do(c)
	}
}
