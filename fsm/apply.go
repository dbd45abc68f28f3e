package fsm

import (
	"fmt"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/registry"
)

// Result is the result of one keepalive, item or request in a log entry.
type Result struct {
	registry.Decision
	// Time is the cluster time after the entry was applied, in milliseconds.
	Time uint64
	// DigestReport is set if the item was a digest report. The node must compare the reported
	// digest with its own.
	DigestReport *DigestReport
	// Retry is true if the response did not fit in the entry's memory budget and the caller can
	// safely get the response by sending the same request again. The Outcome field shows whether
	// this attempt ran.
	Retry bool
	// decoded is the decoded form of Bytes. It is set if the command has just run, so that the node
	// can respond without decoding Bytes.
	decoded *Response
}

// Response returns a command's response, or nil if there is none. Do not modify its byte slices.
func (r *Result) Response() (*Response, error) {
	if r.decoded != nil || r.Bytes == nil {
		return r.decoded, nil
	}
	return DecodeResponse(r.Bytes)
}

// UndecodableEntryError reports an undecodable entry. Every node gets the same error and skips the
// entry.
type UndecodableEntryError struct {
	Index uint64
	Err   error
}

func (e *UndecodableEntryError) Error() string {
	return fmt.Sprintf("cannot decode log entry %d: %v", e.Index, e.Err)
}

// Unwrap returns the decoding error.
func (e *UndecodableEntryError) Unwrap() error { return e.Err }

// Apply applies the log entry at index. It returns the results of the keepalives, followed by the
// results of the items. A group produces one result per request. Any error is a
// [*UndecodableEntryError], in which case the entry has no effect and no results.
func (s *State) Apply(index, term uint64, data []byte) ([]Result, error) {
	if s.scratch.workspace == nil {
		s.scratch.workspace = new(workspace)
	}
	s.index, s.term = index, term
	s.keys.clearMutations()
	entry, err := DecodeEntry(data)
	if err != nil {
		return nil, &UndecodableEntryError{index, err}
	}
	s.beginEntry(entry)
	results := s.applyKeepalivesAndItems(entry)
	s.removeDue(entry)
	return results, nil
}

// beginEntry sets the time and the feature level at which the entry's keepalives and items run.
func (s *State) beginEntry(entry *Entry) {
	previousTime := s.time
	s.advance(entry)
	if s.jumpPending {
		s.jump()
	}
	s.raiseLevel(entry.NewLevel)
	s.trackWallTime(previousTime)
	s.inbox.DrainTail(s.time) // after trackWallTime, which can also advance time
}

func (s *State) applyKeepalivesAndItems(entry *Entry) []Result {
	a := applier{
		state:   s,
		at:      registry.LogPosition{Time: s.time, Index: s.index, Term: s.term},
		limits:  s.settings.limits(),
		results: make([]Result, 0, entry.resultCount()),
	}
	for i := range entry.Keepalives {
		a.keepalive(&entry.Keepalives[i])
	}
	for i := range entry.Items {
		a.item(&entry.Items[i])
	}
	return a.results
}

// advance moves cluster time forward by at most maxStep, so that time cannot jump even if a leader
// proposes a wrong timestamp.
func (s *State) advance(e *Entry) {
	s.time = max(s.earliestNextTime(), min(e.Time, s.time+maxStep))
	s.entryWall = min(e.Wall, inbox.MaxTime)
	s.wall = max(s.wall, s.entryWall)
}

// applier applies the keepalives and items of one log entry.
type applier struct {
	state *State
	at    registry.LogPosition // the entry's cluster time and log position
	// limits is derived from state.settings. Any command can change the settings, so it is derived
	// again after each one.
	limits  registry.Limits
	results []Result   // one for each keepalive, item or request so far, in the entry's order
	running evaluation // the command being evaluated

	responseBytes uint64 // total size of the responses so far, including dropped ones
}

// beginEvaluation prepares and returns the evaluation of the next command. Only one evaluation is
// active at a time.
func (a *applier) beginEvaluation(client uint64, salt, command []byte) *evaluation {
	a.state.scratch.caller = client
	a.running = evaluation{
		state:      a.state,
		salt:       salt,
		command:    command,
		entrySpace: responseBudget - min(responseBudget, a.responseBytes),
	}
	return &a.running
}

// add appends a result. A decision without a log position, such as a rejection, gets the index and
// term of the current entry.
func (a *applier) add(d registry.Decision) {
	if d.Index == 0 {
		d.Index, d.Term = a.at.Index, a.at.Term
	}
	a.results = append(a.results, Result{Decision: d, Time: a.state.time})
}

// lastResult returns the result that was added last.
func (a *applier) lastResult() *Result { return &a.results[len(a.results)-1] }

func (a *applier) keepalive(t *Keepalive) {
	client, d := a.state.clients.Open(t.Client, t.Verifier)
	if client != nil {
		d = client.Keepalive(a.at, t.Progress)
		client.End()
	}
	a.add(d)
}

func (a *applier) item(item *Item) {
	switch {
	case item.Kind == ItemGenesis:
		a.genesis(&item.Genesis)
	case !a.state.initialized:
		a.rejectNotReady(item)
	case item.Kind == ItemGroup:
		a.group(&item.Group)
	case item.Kind == ItemRegister,
		item.Kind == ItemRegisterAs && a.state.Level() >= operatorLevel:
		a.add(a.state.clients.Register(a.at, a.limits, item.Register))
	case item.Kind == ItemClose:
		a.close(&item.Close)
	case item.Kind == ItemUnregistered:
		a.unregistered(item.Command)
	case item.Kind == ItemNode:
		a.node(&item.Node)
	case item.Kind == ItemDigestReport:
		a.add(registry.Decision{Code: registry.Done, Outcome: registry.Applied})
		a.lastResult().DigestReport = &item.DigestReport
	default:
		a.add(failure(UnknownCommand))
	}
}

func (a *applier) close(c *Close) {
	d := a.state.clients.Close(a.at, c.Client, c.Verifier, c.First, c.Unresolved)
	if d.Code == registry.Done {
		a.state.keys.removeOwned(c.Client)
		a.state.keys.keep(a.state.time, EventDelete)
	}
	a.add(d)
}

// failure returns the decision for a failed item. It is not used for requests from registered
// clients.
func failure(f Failure) registry.Decision {
	outcome := registry.NotApplied
	if f == NotReady {
		outcome = registry.Refused
	}
	return registry.Decision{Code: registry.Done, Outcome: outcome, Bytes: failed(f, 0, "").Encode()}
}

// rejectNotReady rejects an item that precedes the genesis entry. It adds one NotReady result per
// request.
func (a *applier) rejectNotReady(it *Item) {
	n := 1
	if it.Kind == ItemGroup {
		n = len(it.Group.Requests)
	}
	for range n {
		a.add(failure(NotReady))
	}
}

// genesis initializes the cluster. It has no effect if the state is already initialized.
func (a *applier) genesis(genesis *Genesis) {
	if genesis.Settings.check() != nil {
		a.add(failure(InvalidSetting))
		return
	}
	if a.state.initialized {
		a.add(registry.Decision{Code: registry.Done, Outcome: registry.NotApplied})
		return
	}
	a.state.initialized = true
	a.state.adoptGenesis(genesis)
	a.limits = a.state.settings.limits()
	a.add(registry.Decision{Code: registry.Done, Outcome: registry.Applied})
}

// adoptGenesis sets the cluster's name, ID and settings.
func (s *State) adoptGenesis(genesis *Genesis) {
	s.clusterName = genesis.ClusterName
	s.clusterID = genesis.ClusterID
	s.settings = genesis.Settings
}

// node stores a node record. The data directory of a node ID can never change, because a node that
// has lost its directory has also lost the record of its Raft vote.
func (a *applier) node(node *Node) {
	old, known := a.state.nodes.Get(node.ID)
	directoryChanged := known && old.DirectoryID != node.DirectoryID
	if directoryChanged || node.ID == "" {
		a.add(failure(InvalidCommand))
		return
	}
	stored := *node // Copy the record, so that the state does not retain the whole entry.
	a.state.nodes.Set(node.ID, &stored)
	a.add(registry.Decision{Code: registry.Done, Outcome: registry.Applied})
}

// unregistered runs a command that belongs to no client, so the registry does not store its
// response.
func (a *applier) unregistered(command []byte) {
	if a.rejectOverBudget(command) {
		return
	}
	pending := a.beginEvaluation(0, nil, command)
	outcome, response := pending.Evaluate()
	// Apply the same response size limit as for a registered client.
	if limit := a.limits.MaxResponse(); registry.ResponseOverhead+uint64(len(response)) > limit {
		pending.Discard()
		a.add(registry.Decision{Code: registry.AnswerTooLarge, Outcome: registry.NotApplied, Limit: limit})
		return
	}
	if outcome == registry.Applied {
		pending.Keep()
	}
	a.limits = a.state.settings.limits()
	a.add(registry.Decision{Code: registry.Done, Outcome: outcome, Bytes: response})
	deduplicated := isInboxCall(command) // The inbox recognizes a retry by its message's key.
	a.finishResult(deduplicated)
}

// finishResult attaches the decoded response to the latest result if its command has just run, and
// charges the result to the entry's response budget. The argument reports whether a retry of the
// command would be recognized, and is therefore safe.
func (a *applier) finishResult(deduplicated bool) {
	result := a.lastResult()
	justApplied := result.Code == registry.Done && result.Outcome == registry.Applied && !result.Replayed
	if justApplied {
		result.decoded = a.running.decoded
	}
	a.running.decoded = nil
	a.charge(result, deduplicated)
}

// group applies the requests of one client in order, and adds one result for each.
func (a *applier) group(group *Group) {
	client, opened := a.state.clients.Open(group.Client, group.Verifier)
	if client == nil {
		for i := range group.Requests {
			a.add(a.decideUnknownClient(opened, group, &group.Requests[i]))
		}
		return
	}
	for i := range group.Requests {
		request := &group.Requests[i]
		if a.rejectRequestOverBudget(group, request) {
			continue
		}
		a.add(a.request(group.Client, client, request))
		const deduplicated = true // The registry recognizes a retry of any request.
		a.finishResult(deduplicated)
	}
	client.End()
}

// decideUnknownClient returns the decision for a request whose client is not registered, or is no
// longer registered.
func (a *applier) decideUnknownClient(opened registry.Decision, group *Group, request *Request) registry.Decision {
	fingerprint := func() registry.Fingerprint {
		if request.Cancel {
			return request.Fingerprint
		}
		return FingerprintOf(request.Salt, request.Command)
	}
	if stored, ok := a.state.clients.Stored(group.Client, group.Verifier, request.Seq, fingerprint); ok {
		return stored
	}
	return a.state.clients.OutcomeOf(a.at, opened, group.Client, request.Seq, request.Progress.First)
}

// request passes a request to the registry, which evaluates its command only if the request is new.
func (a *applier) request(clientID uint64, client *registry.OpenClient, request *Request) registry.Decision {
	if request.Cancel {
		return client.Cancel(a.at, request.Seq, request.Progress, request.Fingerprint)
	}
	command := a.beginEvaluation(clientID, request.Salt, request.Command)
	command.client = client
	command.seq = request.Seq
	decision := client.Request(a.at, a.limitsFor(request.Command), request.Seq, request.Progress, command)
	a.limits = a.state.settings.limits()
	return decision
}
