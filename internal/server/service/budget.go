package service

import (
	"cmp"
	"fmt"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// guaranteedWatches is the number of watches that a node permits however short of memory it is.
	guaranteedWatches = 10_000
	// watchStackBytes and watchHeapBytes approximate the memory of an idle watch.
	watchStackBytes = 8 << 10
	watchHeapBytes  = 12 << 10
	// watchMemoryPercent is the part of the memory limit that further watches may fill.
	watchMemoryPercent = 70
	// listingMemoryPercent is the part of the memory limit above which stalled listings are
	// evicted.
	listingMemoryPercent = 90
)

var (
	errTooManyReads  = &busyError{"reads in flight"}
	errTooManyWrites = &busyError{"writes in flight"}
	errTooManyUnread = &busyError{"unread responses"}
)

// busyError reports that a caller has used up its share of a node's resource.
type busyError struct{ what string }

func (e *busyError) Error() string {
	return fmt.Sprintf("too many %s for this user on this node; retry later", e.what)
}

func (e *busyError) Unwrap() error { return replica.ErrBusy }

// Budgets returns the pools that the node's servers share.
func (s *Service) Budgets() *budget.Node { return s.budgets }

// identify returns the user of an authenticated caller.
func (s *Service) identify(c access.Credentials) (budget.User, bool) {
	h := s.started.Load()
	if h == nil || (c.Token == "" && c.Name == "") {
		return budget.User{}, false
	}
	view := h.replica.View()
	u, ok := view.Access().UserOf(c, view.Time())
	if !ok {
		return budget.User{}, false
	}
	return budget.User{Name: u.Name, Operator: view.Access().May(u, access.Need{Permission: access.Operate})}, true
}

// take charges a request to its caller, and returns the account and the amount.
func (h *requestHandler) take(creds access.Credentials, r *kvoncev1.Request) (budget.Account, int64, error) {
	user := h.budgets.UserOf(creds)
	if r.GetRead() == nil {
		return h.takeForWrite(user, r)
	}
	account := h.budgets.Reads.For(user)
	if !account.Take(1) {
		return budget.Account{}, 0, errTooManyReads
	}
	return account, 1, nil
}

func (h *requestHandler) takeForWrite(user budget.User, r *kvoncev1.Request) (budget.Account, int64, error) {
	// The result of a write is never dropped for lack of node memory, so the limit applies here.
	control := isControl(r)
	if !control && !h.budgets.ResponseBytes.For(user).MayIncur() {
		return budget.Account{}, 0, errTooManyUnread
	}
	user.Control = control
	account := h.budgets.WriteBytes.For(user)
	size := chargedBytes(r)
	if !account.Take(size) {
		return budget.Account{}, 0, errTooManyWrites
	}
	return account, size, nil
}

// chargedBytes returns the size at which a write is charged. Each message of a batch or an import
// counts as a write, so that batches cannot make the queue longer.
func chargedBytes(r *kvoncev1.Request) int64 {
	command := commandIn(r)
	messages := len(command.GetProcessBatch().GetMessages())
	items := len(command.GetImportItems().GetItems())
	writes := min(max(1, messages, items), inboxlimits.BatchMessages)
	return int64(max(r.SizeVT(), writes*budget.MinWriteBytes))
}

// takeShare charges a request to its caller until the returned reply function is called. If the
// request does not fit, it returns an error and the unchanged function.
func (h *requestHandler) takeShare(creds access.Credentials, r *kvoncev1.Request, reply replyFunc) (replyFunc, error) {
	account, size, err := h.take(creds, r)
	if err != nil {
		return reply, err
	}
	return func(response *kvoncev1.Response) {
		account.Give(size)
		reply(response)
	}, nil
}

// commandIn returns the command of a write, or nil for any other request.
func commandIn(r *kvoncev1.Request) *kvoncev1.Command {
	return cmp.Or(r.GetWrite().GetCommand(), r.GetUnregistered())
}

// isControl reports whether a write keeps a client or a lease alive, finishes work, or administers
// the cluster.
func isControl(r *kvoncev1.Request) bool {
	c := commandIn(r)
	if call := c.GetInbox(); call != nil {
		return call.GetProcess() == nil && call.GetBegin() == nil
	}
	if batch := c.GetProcessBatch(); batch != nil {
		return onlyCompletes(batch)
	}
	return c == nil || c.GetSetSettings() != nil || c.GetChangeAccess() != nil
}

// adaptToMemory permits as many watches as fit in memory. If memory is nearly exhausted, it also
// disconnects stalled listings, because a listing retains values that have since been
// overwritten.
func (s *Service) adaptToMemory() {
	m := s.self.memory()
	if m.Limit == 0 {
		return
	}
	watches := s.budgets.Watches.Stats().Used
	spare := int64(m.Limit/100*watchMemoryPercent) - int64(m.Used) - watches*watchStackBytes
	s.budgets.Watches.SetLimit(min(max(watches+spare/(watchStackBytes+watchHeapBytes), guaranteedWatches), budget.MaxWatches))
	if m.Used > m.Limit/100*listingMemoryPercent && s.budgets.Listings.Stats().Used > 0 {
		s.budgets.WatchBytes.EvictStalled()
	}
}
