package engine

import (
	"context"
	"crypto/tls"
	"iter"
	"time"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/internal/sys/backoff"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// This file gives the tests of package engine_test, which use a real client, access to the driver.

// Constants that tests depend on.
const (
	AckThresholdBytes = ackThresholdBytes
	AuthRetryDelay    = authRetryDelay
	CrowdPatience     = crowdPatience
	CrowdedHandshake  = crowdedHandshake
	HintCooldown      = hintCooldown
	MaxFatalRounds    = maxFatalRounds
	MaxNameBytes      = maxNameBytes
	MaxReissues       = maxReissues
	MaxResends        = maxResends
	SaltBytes         = saltBytes
	StaggerDelay      = staggerDelay
	TurnsPerHandshake = turnsPerHandshake
	WatchLinger       = watchLinger
)

// The default timeouts that tests depend on.
var (
	CheckInterval  = defaultTiming().check
	WelcomeTimeout = defaultTiming().welcome
)

// Each of these options replaces one field of timing.

func WithCheckInterval(d time.Duration) func(*Config) { return func(c *Config) { c.timing.check = d } }
func WithLeaderless(d time.Duration) func(*Config) {
	return func(c *Config) { c.timing.leaderless = d }
}
func WithSilence(d time.Duration) func(*Config) { return func(c *Config) { c.timing.silence = d } }
func WithWelcome(d time.Duration) func(*Config) { return func(c *Config) { c.timing.welcome = d } }
func WithYield(yield func()) func(*Config)      { return func(c *Config) { c.timing.yield = yield } }

func WithQuickReconnects() func(*Config) {
	return func(c *Config) { c.timing.reconnect = backoff.New(time.Millisecond, 5*time.Millisecond) }
}

// State is a copy of part of the engine's state.
type State struct {
	// Stream identifies the current stream, and is closed when the stream is retired. It is nil
	// without a connection.
	Stream  <-chan struct{}
	Closing bool
	// Open counts the unfinished calls, Unsent the writes without a sequence number, and Resends
	// those that await a retry.
	Open, Unsent, Resends int
	// The remaining fields describe the registration, if there is one.
	Secret       []byte
	NextSequence uint64
	Ended        bool
}

func (d *Driver) State() State {
	d.mu.Lock()
	defer d.mu.Unlock()
	e := d.engine
	s := State{Closing: e.closing, Open: e.open, Unsent: e.writes.Len(), Resends: e.writeRetries.Len()}
	if e.stream != nil {
		s.Stream = e.stream.retiredCh
	}
	if e.id != nil {
		s.Secret = e.id.secret
		s.NextSequence = e.id.window.next()
		s.Ended = e.id.ended
	}
	return s
}

// Crash stops the driver as kill -9 would: it does not notify the cluster or flush the journal.
func (d *Driver) Crash() error {
	d.cancel()
	d.sessionConns.close()
	d.goroutines.Wait()
	return d.journal.Close()
}

// WriteJournal calls changes while it holds the journal's write lock.
func (d *Driver) WriteJournal(changes func() []journal.Change) error { return d.journal.Write(changes) }

// MarkOutdated stops the engine as a response does that proves its journal to be outdated.
func (d *Driver) MarkOutdated() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.engine.stop(convert.Code(kvoncev1.Code_STALE_SEQUENCE), outdatedMessage)
}

// MarkOwner treats the registration as the owner of an ephemeral key.
func (d *Driver) MarkOwner() *Lifetime {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lifetimeLocked(d.engine.id)
}

// StopTimer simulates a process that was paused before the timer fired.
func (l *Lifetime) StopTimer() { l.timer.Stop() }

// MarkConnected makes a new driver behave like one that has had a session.
func (d *Driver) MarkConnected() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.engine.hasConnected = true
}

// UseStandbys gives a new driver the standby addresses that it would have with TLS.
func (d *Driver) UseStandbys() {
	d.sessionConns.standby = standbyAddrs(&Config{TLS: &tls.Config{}}, d.engine.endpoints)
}

// RetireStandbys retires the connections to addr, and returns the functions that close them.
func (d *Driver) RetireStandbys(addr string) (closers []func()) {
	d.sessionConns.mu.Lock()
	defer d.sessionConns.mu.Unlock()
	for _, conn := range d.sessionConns.availableLocked(addr) {
		conn.retired = true // Unlike retireLocked, this leaves the moment of closing to the test.
		closers = append(closers, conn.closeIfUnused)
	}
	return closers
}

func (d *Driver) DialMissingStandbys() bool { return d.sessionConns.dialMissingStandbys(0) }

func (d *Driver) WatchConnections() int {
	d.watches.conns.mu.Lock()
	defer d.watches.conns.mu.Unlock()
	return len(d.watches.conns.conns)
}

func (d *Driver) OpenSession(ctx context.Context, addr string) error {
	_, err := d.openSession(ctx, addr, nil, &kvoncev1.Hello{})
	return err
}

func (d *Driver) OpenWatch(ctx, attempt context.Context, addr string) error {
	_, err := d.openWatch(ctx, attempt, addr, &kvoncev1.WatchRequest{})
	return err
}

func (d *Driver) FindLeader(ctx context.Context) (address string, err error) {
	route, err := d.findLeader(ctx)
	return route.address, err
}

func (d *Driver) FirstSuccess(ctx context.Context, round iter.Seq2[int, error]) (int, error) {
	return firstSuccess(ctx, d, "settings", nil, round)
}
