// Package sqlrequest admits HTTP requests to a SQL inbox. It connects package sqlidempotent to the
// inbox's guarded transaction, which is not part of the inbox's API.
package sqlrequest

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/client/internal/sqljoin"
	"github.com/kvonce/kvonce/internal/sys/backoff"
)

// StoreOf returns the store of a *sqlinbox.Inbox. That package sets it.
var StoreOf func(inbox any) *Store

// databaseTimeout limits the statements before a handler, and separately those after it. It leaves
// sqldb the time to replace a connection that a proxy has dropped.
const databaseTimeout = 15 * time.Second

// NoResult is what an import stores for a key whose result it does not have.
const NoResult = "null"

var (
	// ErrLegacy means that the request's own key is new or has NoResult, but its legacy key has a row.
	ErrLegacy = errors.New("the request is recorded under its legacy key")
	// ErrRunning means that another attempt of the request has not ended.
	ErrRunning error = &consume.Error{Op: "sql inbox", Code: "IN_PROGRESS", Outcome: consume.Unknown,
		Message: "the key is locked by a running attempt, by a lost instance's transaction or, on MariaDB, by a backup"}

	errStalled = fmt.Errorf("waited %v for a connection, a lock or the database's response", databaseTimeout)
	pauses     = backoff.New(10*time.Millisecond, 250*time.Millisecond)
)

// Request is an HTTP request as the inbox sees it.
type Request struct {
	Message    consume.Message // without a key, the transaction has no record
	LegacyKey  string
	Label      string // stands for the message key in logs, because the principal may be a credential
	MaxRunning int    // 0 means no limit
	// Handle runs the handler, and returns the response to store or the reason to roll back.
	Handle func(*sqljoin.Tx) ([]byte, error)
}

// Runner is the inbox's part of a [Store].
type Runner interface {
	// Attempt runs one transaction. It also commits that of a duplicate.
	Attempt(context.Context, Request) (consume.Receipt, error)
	// Maintain prepares statements and deletes expired rows. Its calls do not overlap.
	Maintain()
}

// Store is the state that all mountings of one inbox share.
type Store struct {
	Runner
	DB                                  sqldb.DB
	Consumer                            string
	HandlerTimeout, MaintenanceInterval time.Duration
	Turns                               Turns

	maintained atomic.Bool // set from the start of the maintenance until the next one is due
}

// Apply calls the request's handler at most once. Until patience is done, it waits without a
// connection for an earlier attempt or an unavailable database. Nothing else depends on patience.
func (s *Store) Apply(patience context.Context, r Request) (consume.Receipt, error) {
	defer s.MaintainIfDue()
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(patience))
	defer cancel(nil)
	if r.Message.Key != "" && !s.Turns.Take(patience, ctx, r.Message.Key) {
		return consume.Receipt{}, ErrRunning
	}
	for failures := 0; ; failures++ {
		receipt, handled, err := s.attemptInTime(ctx, func() { cancel(errStalled) }, r)
		if err != nil && ctx.Err() != nil {
			return receipt, fmt.Errorf("%w: %w", errStalled, err)
		}
		if handled || (!errors.Is(err, ErrRunning) && !errors.Is(err, consume.ErrUnavailable)) {
			return receipt, err
		}
		select {
		case <-time.After(pauses.Delay(failures)):
		case <-patience.Done():
			return receipt, err
		}
	}
}

// attemptInTime calls cancel, which must end ctx, if the database is too slow.
func (s *Store) attemptInTime(
	ctx context.Context, cancel func(), r Request,
) (receipt consume.Receipt, handled bool, err error) {
	timer := time.AfterFunc(databaseTimeout, cancel)
	defer timer.Stop()
	running, done := context.WithCancel(ctx)
	defer done()
	if err := s.admit(running, r.MaxRunning); err != nil {
		return receipt, false, s.DB.Wrap(err)
	}
	handle := r.Handle
	r.Handle = func(tx *sqljoin.Tx) ([]byte, error) {
		if !timer.Stop() {
			return nil, errStalled
		}
		defer timer.Reset(databaseTimeout)
		handled = true
		return handle(tx)
	}
	receipt, err = s.Attempt(ctx, r)
	return receipt, handled, err
}

// MaintainIfDue lets requests and calls of Process drive the cleanup, so that neither needs a Close
// method.
func (s *Store) MaintainIfDue() {
	if s.maintained.CompareAndSwap(false, true) {
		go func() {
			s.Maintain()
			time.AfterFunc(s.MaintenanceInterval, func() { s.maintained.Store(false) })
		}()
	}
}
