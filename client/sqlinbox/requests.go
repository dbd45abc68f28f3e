package sqlinbox

import (
	"context"
	"database/sql/driver"
	"encoding/binary"
	"errors"
	"regexp"
	"runtime"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/client/internal/sqljoin"
	"github.com/kvonce/kvonce/client/internal/sqlrequest"
)

func init() {
	sqlrequest.StoreOf = func(inbox any) *sqlrequest.Store { return inbox.(*Inbox).requests }
}

// requestRunner runs the transactions of package sqlidempotent.
type requestRunner struct{ *Inbox }

func (x *Inbox) newRequestStore() *sqlrequest.Store {
	return &sqlrequest.Store{Runner: &requestRunner{Inbox: x}, DB: x.db, Consumer: x.consumer,
		HandlerTimeout: x.handlerTimeout, MaintenanceInterval: x.cleanupPause()}
}

// Attempt implements [sqlrequest.Runner].
func (x *requestRunner) Attempt(ctx context.Context, request sqlrequest.Request) (consume.Receipt, error) {
	if request.Message.Key == "" {
		return consume.Receipt{}, x.transactRequest(ctx, func(s session) error { return s.runUnrecorded(request) })
	}
	start, r := time.Now(), x.newRecord(&request.Message)
	duplicate, err := r.conclude(x.transactRequest(ctx, func(s session) error { return s.runRecorded(r, request) }))
	if !errors.Is(err, sqlrequest.ErrLegacy) {
		x.report(&consume.Message{Key: request.Label}, duplicate, err, start)
	}
	return consume.Receipt{Duplicate: duplicate, Result: r.result}, err
}

func (x *requestRunner) transactRequest(ctx context.Context, f func(session) error) error {
	options := sqldb.TxOptions{Isolation: x.isolation, HasHandler: true}
	options.InHandler = sqljoin.InHandler(ctx, x.db.Pool) // A message's handler can call a router.
	return x.transact(ctx, options, func(s session) error {
		s.prepared = x.lastingStatements()
		if err := s.execIfDefined("begin_request"); err != nil {
			return err
		}
		return f(s)
	})
}

func (s session) runRecorded(r *record, request sqlrequest.Request) error {
	hasLegacy, err := s.probeRequest(r, request.LegacyKey)
	if err != nil {
		return err
	}
	err = s.process(r, func() ([]byte, error) {
		if hasLegacy {
			return nil, sqlrequest.ErrLegacy
		}
		return request.Handle(s.shared)
	})
	// The request's own row was imported without a result, because its reference to the legacy key
	// had expired. The response must then come from the legacy key's row.
	if hasLegacy && err == errDuplicate && string(r.result) == sqlrequest.NoResult {
		return sqlrequest.ErrLegacy
	}
	return err
}

// rowIsLocked matches the errors of NOWAIT in MariaDB and MySQL.
var rowIsLocked = regexp.MustCompile(`Error (1205|3572)\b`)

func (s session) probeRequest(r *record, legacyKey string) (hasLegacy bool, err error) {
	var lock any = r.id
	if s.dialect == Postgres {
		lock = int64(binary.BigEndian.Uint64(r.id))
	}
	var free bool
	switch err := s.query("probe_request", []any{s.rowID(legacyKey), lock}, &hasLegacy, &free); {
	case err != nil && !rowIsLocked.MatchString(err.Error()):
		return false, err
	case !free:
		return false, sqlrequest.ErrRunning
	}
	return hasLegacy, s.execIfDefined("end_probe")
}

func (s session) runUnrecorded(request sqlrequest.Request) error {
	if err := s.execIfDefined("begin_unrecorded"); err != nil {
		return err
	}
	if _, err := request.Handle(s.shared); err != nil {
		return handlerFailed(err)
	}
	err := s.execIfDefined("end_unrecorded")
	if err != nil && sqldb.IsMissingSavepoint(err) {
		return checkFinished(false, nil)
	}
	if s.db.Dialect == sqldb.Postgres && errors.Is(err, driver.ErrBadConn) {
		return nil // A prepared statement's rows may still be open. The commit closes them, or fails too.
	}
	return checkFinished(true, err)
}

// execIfDefined runs a statement that only some dialects have.
func (s session) execIfDefined(name string) (err error) {
	if s.statements[name] != "" {
		_, err = s.exec(name)
	}
	return err
}

// Maintain implements [sqlrequest.Runner].
func (x *requestRunner) Maintain() {
	if x.lasting.Load() == nil {
		x.prepareRequests()
	}
	// The application may have closed the pool since the request.
	if _, err := x.Cleanup(context.Background()); err != nil && !sqldb.IsClosed(err) {
		x.warnOfFailedCleanup(err)
	}
}

func (x *requestRunner) prepareRequests() {
	ctx, cancel := context.WithTimeout(context.Background(), cleanupInterval)
	defer cancel()
	if prepared := x.prepare(ctx, "probe_request", "claim", "claim_read", "finish"); len(prepared) > 0 {
		x.lasting.Store(&prepared)
		runtime.AddCleanup(x.Inbox, func(p preparedStatements) { go p.close() }, prepared) // An inbox has no Close.
	}
}
