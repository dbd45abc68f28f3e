package sqloutbox

import (
	"fmt"
	"log/slog"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// Option configures an [Outbox].
type Option func(*config)

type config struct {
	dialect        Dialect
	prefix         string
	schemaName     string
	maxEventBytes  int
	check          func(Event) error
	concurrency    int
	publishTimeout time.Duration
	pollInterval   time.Duration
	destination    string
	logger         *slog.Logger
}

// WithTablePrefix replaces "kvonce_outbox" in the table names. The prefix has up to 40 lowercase
// letters, digits and underscores, and must differ from the inbox's.
func WithTablePrefix(prefix string) Option { return func(c *config) { c.prefix = prefix } }

// WithSchema names the PostgreSQL schema or MySQL database of the tables, which must exist. One relay
// then publishes the events of all tenants. The name has up to 63 letters, digits, underscores and
// hyphens, and is case-sensitive. By default, each connection chooses.
func WithSchema(name string) Option { return func(c *config) { c.schemaName = name } }

// WithMaxEventBytes replaces [DefaultMaxEventBytes] with a limit of up to 1 MiB for the sum of an
// event's fields. Stay below the destination's limit, because an event that it rejects blocks its
// order key.
func WithMaxEventBytes(n int) Option { return func(c *config) { c.maxEventBytes = n } }

// WithCheck makes [Outbox.Add] also reject the events for which check fails. The broker adapters
// have CheckEvent functions for their brokers' rules.
func WithCheck(check func(Event) error) Option { return func(c *config) { c.check = check } }

// WithConcurrency limits the number of events that a relay publishes at a time. The default is 100.
func WithConcurrency(n int) Option { return func(c *config) { c.concurrency = n } }

// WithPublishTimeout sets when a publisher's context is cancelled. The default is 20 seconds.
func WithPublishTimeout(d time.Duration) Option { return func(c *config) { c.publishTimeout = d } }

// WithPollInterval sets how often an idle relay looks for events. The default is 50 ms, and the
// maximum is 1 second.
func WithPollInterval(d time.Duration) Option { return func(c *config) { c.pollInterval = d } }

// WithDestination declares where this process's relay publishes, such as "exchange orders", in up to
// 200 bytes. A relay warns if the active one has declared another destination, which means that two
// services use the same outbox name. The text is stored and logged, so leave out passwords.
func WithDestination(name string) Option { return func(c *config) { c.destination = name } }

// WithLogger sets the logger. The default is [slog.Default].
func WithLogger(logger *slog.Logger) Option { return func(c *config) { c.logger = logger } }

func newConfig(dialect Dialect, options []Option) (config, error) {
	c := config{dialect: dialect, prefix: defaultPrefix, maxEventBytes: DefaultMaxEventBytes, concurrency: 100,
		publishTimeout: 20 * time.Second, pollInterval: 50 * time.Millisecond, logger: slog.Default()}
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
	case c.maxEventBytes < 1 || c.maxEventBytes > maxEventBytes:
		return c, misconfigured("WithMaxEventBytes(%d) must be between 1 and %d", c.maxEventBytes, maxEventBytes)
	case c.concurrency < 1 || c.concurrency > 1000:
		return c, misconfigured("WithConcurrency(%d) must be between 1 and 1000", c.concurrency)
	case c.publishTimeout < time.Millisecond || c.publishTimeout > 24*time.Hour:
		return c, misconfigured("WithPublishTimeout(%v) must be between 1 ms and 24 hours", c.publishTimeout)
	case c.pollInterval < time.Millisecond || c.pollInterval > renewInterval:
		return c, misconfigured("WithPollInterval(%v) must be between 1 ms and %v", c.pollInterval, renewInterval)
	case c.logger == nil:
		return c, misconfigured("WithLogger needs a logger")
	case c.destination != "":
		if err := checkText("the destination", c.destination, maxDestinationBytes); err != nil {
			return c, misconfigured("WithDestination: %v", err)
		}
	}
	return c, nil
}

func misconfigured(format string, args ...any) error {
	return &consume.Error{Op: op, Code: consume.CodeInvalidOption, Outcome: consume.NotApplied,
		Message: fmt.Sprintf(format, args...)}
}
