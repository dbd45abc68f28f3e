package engine

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"time"
	"unicode/utf8"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/internal/sys/backoff"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

// The limits that package client documents.
const (
	MaxRequestBytes = 2 << 20
	MaxWaiting      = 1 << 16
	MaxKeptAnswers  = 1024
	MaxKeptBytes    = 8 << 20
	MaxLabelBytes   = 1024
)

// Config holds a client's settings. Except where noted, each field is set by an option of package
// client, which documents it. A driver never changes its configuration.
type Config struct {
	Endpoints []string
	Pinned    bool
	// Name is replaced by a default, unless NameSet is true.
	Name          string
	NameSet       bool
	TTL           time.Duration
	Ordered       bool
	Eager         bool
	FailWhenFull  bool
	MaxUnresolved int
	Journal       string
	TLS           *tls.Config
	Token         func() (string, error)
	DialOptions   []grpc.DialOption
	Log           *slog.Logger
	Tracer        trace.Tracer // nil disables tracing
	// BeforeWrite, if set, gets the context of each write that is about to be queued. It has no
	// option: package client sets it to noteWrite, to learn of a handler's own writes.
	BeforeWrite func(context.Context)

	timing timing
	// forLocks marks a driver from OpenLockOwner.
	forLocks bool
}

// DefaultConfig returns the configuration to which a client applies its options.
func DefaultConfig() Config { return Config{timing: defaultTiming()} }

// timing holds the client's internal timeouts and backoff settings.
type timing struct {
	welcome    time.Duration // timeout for connecting and completing the handshake
	stagger    time.Duration // delay before the next endpoint is tried in parallel
	redirect   time.Duration // how long to wait for the leader if a follower can forward instead
	silence    time.Duration // timeout for any response while requests are in flight
	response   time.Duration // timeout for one request; above the node's own 10 s limit
	drain      time.Duration // how long to wait for the last responses on a retired stream
	leaderless time.Duration // how long to stay on a node that has no leader
	check      time.Duration // interval between checks for an unresponsive node
	probe      time.Duration // timeout for any data on a watch connection after a health check
	reconnect  backoff.Policy
	rejected   backoff.Policy
	maxRetry   time.Duration // upper limit on a retry_after delay, because capacity may be freed sooner
	// leaderSearch is the delay between attempts to reach the leader while requests are forwarded.
	leaderSearch backoff.Policy
	// yield waits for the process's other runnable goroutines. Tests replace it to simulate lag.
	yield func()
}

func defaultTiming() timing {
	return timing{
		welcome: 2 * time.Second, stagger: staggerDelay, silence: 2 * time.Second,
		response: 15 * time.Second, drain: time.Second, leaderless: 300 * time.Millisecond, check: 500 * time.Millisecond,
		probe:     1500 * time.Millisecond,
		reconnect: backoff.New(30*time.Millisecond, 500*time.Millisecond),
		rejected:  backoff.New(10*time.Millisecond, 250*time.Millisecond),
		maxRetry:  10 * time.Second,
		redirect:  2 * staggerDelay, leaderSearch: backoff.New(time.Second, 30*time.Second),
		yield: runtime.Gosched,
	}
}

// complete fills in the defaults that depend on the options, and validates the configuration.
func (c *Config) complete() error {
	if !c.NameSet {
		c.Name = c.defaultName()
	}
	if c.Log == nil {
		c.Log = slog.Default()
	}
	endpoints, err := typed.Endpoints(c.Endpoints...)
	if err != nil {
		return fmt.Errorf("client: endpoint %w", err)
	}
	c.Endpoints = endpoints
	return c.check()
}

func (c *Config) check() error {
	switch {
	case len(c.Endpoints) == 0:
		return errors.New("client: at least one endpoint is required")
	case len(c.Name) > maxNameBytes || !utf8.ValidString(c.Name):
		return fmt.Errorf("client: the name must be valid UTF-8 of at most %d bytes", maxNameBytes)
	case c.TTL < 0 || (c.TTL > 0 && c.TTL < time.Millisecond):
		return fmt.Errorf("client: invalid TTL %v: must be 0 or at least 1ms", c.TTL)
	case c.MaxUnresolved < 0:
		return fmt.Errorf("client: invalid WithMaxUnresolved value %d: must not be negative", c.MaxUnresolved)
	}
	return c.checkToken()
}

// checkToken rejects a malformed token. An unreadable token file is not an error yet, because the
// file may be created before the token is needed.
func (c *Config) checkToken() error {
	if c.Token == nil {
		return nil
	}
	if token, err := c.Token(); err == nil && malformed(token) {
		return fmt.Errorf("client: %w", errMalformedToken)
	}
	return nil
}
