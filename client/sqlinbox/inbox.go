package sqlinbox

import (
	"context"
	"database/sql"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/client/internal/sqlrequest"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/internal/sys/backoff"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

const (
	// DefaultRetention is how long a key is retained without [WithRetention].
	DefaultRetention = 14 * 24 * time.Hour
	// MaxResultBytes limits a handler's result.
	MaxResultBytes = 1 << 20

	defaultPrefix = "kvonce_inbox"
)

// Inbox records one consumer's message keys in a database. It is safe for concurrent use and does
// not need to be closed.
type Inbox struct {
	config
	db          sqldb.DB
	consumer    string
	statements  map[string]string
	staleLog    *logthrottle.Counter
	waitLog     *logthrottle.Logger
	distributed atomic.Bool // whether Citus manages the tables
	handling    atomic.Bool // whether it has been used for messages, and not only for maintenance
	requests    *sqlrequest.Store
	// lasting holds the prepared statements of the middleware and of Process, which have no end at
	// which to close them. It is nil until their first maintenance.
	lasting atomic.Pointer[preparedStatements]
}

// Handler applies a message through tx. It runs only if the message is new, and its result is
// stored and returned for duplicates. It must not commit or roll back tx, run DDL, or continue
// after an error of the database.
//
// An error or a panic rolls back the changes and the key. For [Inbox.Run], wrap an error with
// [consume.GiveUp] or [consume.RetryLater] to change how it is retried.
type Handler func(ctx context.Context, tx *sql.Tx, m consume.Message) (result []byte, err error)

// Option configures an [Inbox].
type Option func(*config)

type config struct {
	dialect         Dialect
	prefix          string
	schemaName      string
	retention       time.Duration
	retentionSet    bool
	isolation       sql.IsolationLevel
	handlerTimeout  time.Duration
	maxAttempts     int
	maxAttemptsSet  bool
	initial, limit  time.Duration // of the backoff
	logger          *slog.Logger
	observeDecision func(consume.Decision)
}

// WithTablePrefix replaces "kvonce_inbox" in the table names. The prefix has up to 40 lowercase
// letters, digits and underscores. Consumers can share tables.
func WithTablePrefix(prefix string) Option { return func(c *config) { c.prefix = prefix } }

// WithSchema names the PostgreSQL schema or MySQL database of the tables, which must exist. The name
// has up to 63 letters, digits, underscores and hyphens, and is case-sensitive. By default, each
// connection chooses, so that tenants with their own schemas have separate keys. [Open] fails with
// [consume.ErrInvalid] while the consumer's keys exist only in another schema.
func WithSchema(name string) Option { return func(c *config) { c.schemaName = name } }

// WithRetention sets how long a message's key is retained, by the database's clock. A later
// duplicate is applied again. An entity's sequence is retained twice as long. Stored keys follow a
// raise from this inbox's first [Inbox.Cleanup].
func WithRetention(d time.Duration) Option {
	return func(c *config) { c.retention, c.retentionSet = d, true }
}

// WithIsolation sets the isolation level of the transactions that [Inbox.Run], [Inbox.Process] and
// the HTTP middleware pass to a handler. The default is the database's. Deduplication is safe at
// every level. SQLite ignores the option.
func WithIsolation(level sql.IsolationLevel) Option { return func(c *config) { c.isolation = level } }

// WithHandlerTimeout cancels a handler's context after d. The default, 0, sets no limit. The handler
// must pass that context to its statements. If it then returns an error, that counts as a failure of
// the message. If it still succeeds, its changes are committed, and the commit has no time limit.
func WithHandlerTimeout(d time.Duration) Option { return func(c *config) { c.handlerTimeout = d } }

// WithMaxAttempts is like client.WithMaxAttempts. Deadlocks, serialization failures, lock
// timeouts and lost connections do not count, unless one message keeps causing them while others
// succeed.
func WithMaxAttempts(n int) Option {
	return func(c *config) { c.maxAttempts, c.maxAttemptsSet = n, true }
}

// WithBackoff is like client.WithBackoff.
func WithBackoff(initial, limit time.Duration) Option {
	return func(c *config) { c.initial, c.limit = initial, limit }
}

// WithLogger sets the logger. The default is [slog.Default].
func WithLogger(logger *slog.Logger) Option { return func(c *config) { c.logger = logger } }

// WithObserver calls f after each attempt, like client.WithObserver. f must not block.
func WithObserver(f func(consume.Decision)) Option { return func(c *config) { c.observeDecision = f } }

func newConfig(dialect Dialect, options []Option) (config, error) {
	c := config{dialect: dialect, prefix: defaultPrefix, retention: DefaultRetention,
		maxAttempts: consume.DefaultMaxAttempts, initial: time.Second, limit: time.Minute, logger: slog.Default()}
	for _, option := range options {
		option(&c)
	}
	if err := c.names().CheckSchema(); err != nil {
		return c, misconfigured("%v", err)
	}
	switch {
	case dialect != Postgres && dialect != MySQL && dialect != SQLite:
		return c, misconfigured("unknown dialect %q; use postgres, mysql or sqlite", dialect)
	case !sqldb.ValidPrefix.MatchString(c.prefix):
		return c, misconfigured("WithTablePrefix(%q) must match %v", c.prefix, sqldb.ValidPrefix)
	case c.retention < time.Millisecond || c.retention.Milliseconds() > inboxlimits.DurationMs:
		return c, misconfigured("WithRetention(%v) must be between 1 ms and 100 years", c.retention)
	case c.isolation < 0 || c.isolation > sql.LevelSerializable ||
		c.isolation == sql.LevelWriteCommitted || c.isolation == sql.LevelSnapshot:
		return c, misconfigured("WithIsolation(%v) must be one of the four standard levels", c.isolation)
	case c.handlerTimeout < 0:
		return c, misconfigured("WithHandlerTimeout(%v) must not be negative", c.handlerTimeout)
	case c.maxAttempts < 0:
		return c, misconfigured("WithMaxAttempts(%d) must not be negative", c.maxAttempts)
	case c.initial <= 0 || c.limit < c.initial:
		return c, misconfigured("WithBackoff(%v, %v) needs 0 < initial <= limit", c.initial, c.limit)
	case c.logger == nil:
		return c, misconfigured("WithLogger needs a logger")
	}
	return c, nil
}

func (c *config) retryDelay(failures int) time.Duration {
	return backoff.New(c.initial, c.limit).Delay(failures - 1)
}

// Open returns the inbox of a consumer, whose name has at most 1,024 bytes. All processes that
// share a subscription must use the same name.
//
// Open checks the dialect, the tables and the permissions, and fails with [consume.ErrInvalid] or
// [consume.ErrNotAllowed] if they are wrong, or with [consume.ErrUnavailable] if it cannot check
// them. It warns if the database does not sync each commit. It creates nothing; see [CreateSchema].
func Open(ctx context.Context, db *sql.DB, dialect Dialect, consumer string, options ...Option) (*Inbox, error) {
	c, err := newConfig(dialect, options)
	switch {
	case err != nil:
		return nil, err
	case db == nil:
		return nil, misconfigured("the database must not be nil")
	case consumer == "" || len(consumer) > inboxlimits.ConsumerBytes:
		return nil, misconfigured("the consumer name has %d bytes; it must have 1 to %d",
			len(consumer), inboxlimits.ConsumerBytes)
	}
	x := newInbox(c, db, consumer)
	if err := x.checkSchema(ctx); err != nil {
		return nil, err
	}
	if err := x.db.FindDriverLimit(ctx); err != nil {
		return nil, err
	}
	x.db.RecordIdentity(ctx)
	x.requests = x.newRequestStore()
	return x, nil
}

func newInbox(c config, db *sql.DB, consumer string) *Inbox {
	logger := c.logger.With("consumer", consumer)
	return &Inbox{config: c, consumer: consumer, statements: c.loadStatements(), staleLog: new(logthrottle.Counter),
		waitLog: &logthrottle.Logger{Unthrottled: logger}, db: sqldb.New(db, string(c.dialect), op, logger)}
}

// report passes the result of an attempt to the log and the observer.
func (x *Inbox) report(m *consume.Message, duplicate bool, err error, start time.Time) {
	status, level := "processed", slog.LevelDebug
	switch code := codeOf(err); {
	case code == codeConflict || code == codeUncertain || code == codeDead:
		status, level = strings.ToLower(string(code)), slog.LevelWarn
	case err != nil:
		status = strings.ToLower(string(code))
	case duplicate:
		status = "duplicate"
	}
	d := consume.Decision{Consumer: x.consumer, Key: m.Key, CorrelationID: m.CorrelationID, Call: "process",
		Status: status, Outcome: consume.OutcomeOf(err), Elapsed: time.Since(start)}
	if ctx := context.Background(); x.logger.Enabled(ctx, level) {
		x.logger.Log(ctx, level, "inbox decision", "decision", d)
	}
	if x.observeDecision != nil {
		x.observeDecision(d)
	}
}
