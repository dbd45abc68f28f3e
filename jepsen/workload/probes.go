package workload

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// QuietConsumer is the consumer of the quiet tenant. Its keys start with that name and a slash.
const QuietConsumer = "quiet"

// Probe repeats one small piece of work, and records whether it succeeded.
type Probe struct {
	process        string
	kind           history.Kind
	pause, timeout time.Duration
	work           func(ctx context.Context, id uint64) error
	succeeded      atomic.Int64
}

// Run repeats the work until ctx is done.
func (p *Probe) Run(ctx context.Context, r *Recorder) {
	for ; ctx.Err() == nil; Sleep(ctx, p.pause) {
		op := history.Operation{ID: r.NextID(), Process: p.process, Kind: p.kind, Start: r.Now()}
		limited, cancel := context.WithTimeout(ctx, p.timeout)
		err := p.work(limited, op.ID)
		cancel()
		finish(r, op, err)
		if err == nil {
			p.succeeded.Store(op.Start)
		}
	}
}

// LastSuccess returns the start time of the latest work that succeeded.
func (p *Probe) LastSuccess() int64 { return p.succeeded.Load() }

// finish records an operation that may consist of several calls, and so has no position in the log.
func finish(r *Recorder, op history.Operation, err error) {
	op.End = r.Now()
	switch {
	case err == nil:
		op.Outcome = history.Applied
	case errors.Is(err, client.ErrPaused): // shares its code with a full inbox
		op.Outcome, op.Code = history.Failed, history.CodePaused
	case client.OutcomeOf(err) == client.NotApplied:
		op.Outcome, op.Code = history.Failed, codeOf(err)
	default:
		op.Outcome, op.Code, op.End = history.Unknown, codeOf(err), 0
	}
	r.Operation(op)
}

// QuietTenant returns the probes of a tenant with little traffic. One creates keys, and the other
// handles messages that have external side effects.
func QuietTenant(c *client.Client) []*Probe {
	probe := func(process string, work func(context.Context, uint64) error) *Probe {
		return &Probe{process: process, kind: history.Probe, pause: 200 * time.Millisecond, timeout: 5 * time.Second, work: work}
	}
	consumer := c.Consumer(QuietConsumer, client.WithExternal(time.Hour))
	return []*Probe{
		probe("quiet-keys", func(ctx context.Context, id uint64) error {
			_, err := c.Put(ctx, fmt.Sprint(QuietConsumer, "/", id), nil, client.TTL(5*time.Second))
			return err
		}),
		probe("quiet-messages", func(ctx context.Context, id uint64) error {
			_, err := consumer.Handle(ctx, client.Message{Key: fmt.Sprint(id)},
				func(context.Context, *client.Work) ([]byte, error) { return nil, nil })
			return err
		}),
	}
}

// Administrator returns a probe that changes a setting, a role and a consumer. Like kvclient, it
// opens a new client each time, which needs a free slot in the registry.
func Administrator(open Opener) *Probe {
	const unused = "unused"
	work := func(ctx context.Context, id uint64) error {
		c, err := open(ctx, client.WithName("administrator"), client.WithTTL(15*time.Second))
		if err != nil {
			return err
		}
		defer closeWithin(c, time.Second)
		if _, err := c.SetSettings(ctx, map[string]uint64{"page_keys": 1000 + id%100}); err != nil {
			return err
		}
		role := &kvoncev1.AccessChange_SetRole{SetRole: &kvoncev1.Role{Name: unused}}
		if _, err := c.ChangeAccess(ctx, &kvoncev1.AccessChange{Kind: role}); err != nil {
			return err
		}
		if _, err := c.Inbox().Resume(ctx, unused); err != nil {
			return err
		}
		_, err = c.Settings(ctx)
		return err
	}
	return &Probe{process: "administrator", kind: history.Administer, pause: time.Second, timeout: 10 * time.Second, work: work}
}
