package engine

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"time"
	"unicode/utf8"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"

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
