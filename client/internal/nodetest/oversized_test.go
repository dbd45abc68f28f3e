package nodetest

import (
	"context"
	"io"
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/inboxfile"
)

// A node closes the stream that carries a far larger one, which a client would take for an outage.
func TestOversizedArgumentIsRejectedAtOnce(t *testing.T) {
	huge := strings.Repeat("k", MaxRequestBytes+1)
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		for name, call := range callsWithArgument(f.Client, huge) {
			ctx := within(t, 200*time.Millisecond)
			err := call(ctx)
			assert.NoError(t, ctx.Err(), name)
			assert.ErrorIs(t, err, ErrTooLarge, name)
			assert.Equal(t, NotApplied, OutcomeOf(err), name)
		}
	})
}

func callsWithArgument(c *Client, arg string) map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"Get":             func(ctx context.Context) error { return errOf(c.Get(ctx, arg)) },
		"GetPrefix":       func(ctx context.Context) error { return errOf(c.GetPrefix(ctx, arg)) },
		"List":            func(ctx context.Context) error { return firstError(c.List(ctx, arg)) },
		"consistent List": func(ctx context.Context) error { return firstError(c.List(ctx, arg, Consistent())) },
		"Watch":           func(ctx context.Context) error { return firstError(c.Watch(ctx, arg)) },
		"WatchUntil":      func(ctx context.Context) error { return firstError(c.Watch(ctx, "a", WatchUntil(arg))) },
		"DeletePrefix":    func(ctx context.Context) error { return errOf(c.DeletePrefix(ctx, arg)) },
		"Lock":            func(ctx context.Context) error { return errOf(c.Lock(ctx, arg)) },
		"ListLocks":       func(ctx context.Context) error { return firstError(c.ListLocks(ctx, arg)) },
		"Election.Leader": func(ctx context.Context) error { return errOf(c.Election(arg).Leader(ctx)) },
		"Election.Watch":  func(ctx context.Context) error { return firstError(c.Election(arg).Watch(ctx)) },
		"Inbox.Message":   func(ctx context.Context) error { return errOf(c.Inbox().Message(ctx, "c", arg)) },
		"Inbox.Export": func(ctx context.Context) error {
			return errOf(c.Inbox().Export(ctx, arg, io.Discard, inboxfile.ExportOptions{}))
		},
		"MemberStatus":   func(ctx context.Context) error { return errOf(c.MemberStatus(ctx, "127.0.0.1:1", arg)) },
		"TransferLeader": func(ctx context.Context) error { return errOf(c.TransferLeader(ctx, arg)) },
		"AddMember":      func(ctx context.Context) error { return c.AddMember(ctx, "n2", arg) },
		"UpdateMember":   func(ctx context.Context) error { return c.UpdateMember(ctx, arg, "127.0.0.1:2") },
		"PromoteMember":  func(ctx context.Context) error { return c.PromoteMember(ctx, arg) },
		"RemoveMember":   func(ctx context.Context) error { return c.RemoveMember(ctx, arg) },
	}
}

func firstError[T any](items iter.Seq2[T, error]) error {
	for _, err := range items {
		return err
	}
	return nil
}
