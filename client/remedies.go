package client

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// retryPause is the delay before the client repeats an idempotent command as a new request.
const retryPause = 500 * time.Millisecond

// expiryBatch is the maximum number of clients that one command can expire.
const expiryBatch = 1000

// ExpireClientsResult is the result of [Client.ExpireClients].
type ExpireClientsResult struct {
	Meta
	// Clients is the number of clients that were expired, and Keys is the number of their ephemeral
	// keys that were deleted, including those of locks.
	Clients, Keys uint64
}

// ExpireClients expires registered clients as if their TTLs had passed, and skips IDs that are not
// registered. [Client.ListClients] returns the IDs. A client that is still running learns the
// outcomes of its requests from its tombstone, and registers again.
//
// Expiring a client deletes its ephemeral keys and force-releases its locks. Another client can
// acquire such a lock before the previous holder notices.
//
// ExpireClients works while the client registry is full. It requires the operate permission. It is
// idempotent but not atomic: after an error, the result counts the clients that are known to have
// been expired.
func (c *Client) ExpireClients(ctx context.Context, ids ...uint64) (out ExpireClientsResult, err error) {
	for batch := range slices.Chunk(ids, expiryBatch) {
		pb := &kvoncev1.Command{Kind: &kvoncev1.Command_ExpireClients{ExpireClients: &kvoncev1.ExpireClients{Ids: batch}}}
		for more := true; more; {
			r, err := c.remedy(ctx, engine.Command{Op: "expire clients", Proto: pb})
			if err != nil {
				return out, err
			}
			out = ExpireClientsResult{r.Meta, out.Clients + r.Ops[0].Deleted, out.Keys + r.Ops[1].Deleted}
			more = r.Ops[0].More
		}
	}
	return out, nil
}

// ResetClockMarkResult is the result of [Client.ResetClockMark].
type ResetClockMarkResult struct {
	Meta
	// Lowered is how far the mark moved. It is 0 if the mark was within max_clock_skew_ms.
	Lowered time.Duration
	// Messages is the number of unfinished messages whose idempotency windows were closed.
	Messages uint64
}

// ResetClockMark lowers the clock mark, the highest wall time of any leader, to a time that the
// clocks of a quorum confirm. Call it after correcting a clock that was ahead. It returns
// [ErrUnavailable] if no quorum's clocks agree.
//
// No idempotency window gets longer. A message whose window is closed becomes uncertain, unless the
// holder of its lease completes it.
//
// ResetClockMark requires the administer permission. It is idempotent.
func (c *Client) ResetClockMark(ctx context.Context) (ResetClockMarkResult, error) {
	pb := &kvoncev1.Command{Kind: &kvoncev1.Command_ResetClockMark{ResetClockMark: &kvoncev1.ResetClockMark{}}}
	r, err := c.remedy(ctx, engine.Command{Op: "reset clock mark", Proto: pb})
	if err != nil {
		return ResetClockMarkResult{}, err
	}
	const longest = int64(1<<63-1) / int64(time.Millisecond)
	lowered := time.Duration(min(r.Ops[0].Number, longest)) * time.Millisecond
	return ResetClockMarkResult{r.Meta, lowered, uint64(r.Ops[1].Number)}, nil
}

// remedy sends an idempotent command that must work without a client slot, and repeats it while its
// outcome is unknown. On success, the result has two operations.
func (c *Client) remedy(ctx context.Context, cmd engine.Command) (Result, error) {
	r, err := c.writeUnregistered(ctx, cmd)
	for unknown := err; err != nil && OutcomeOf(err) == Unknown; {
		c.driver.Sleep(ctx, retryPause)
		if r, err = c.writeUnregistered(ctx, cmd); err != nil && OutcomeOf(err) != Unknown {
			return Result{}, unknown // An earlier attempt may still have been applied.
		}
	}
	if err == nil && len(r.Ops) < 2 {
		r.Ops = append(r.Ops, make([]OpResult, 2)...)
	}
	return r, err
}

// bypassesFullRegistry reports whether a write that failed with err is sent again without a
// registration. See [WithoutWaitingForRoom].
func (c *Client) bypassesFullRegistry(cmd engine.Command, err error) bool {
	return err != nil && c.config.FailWhenFull && c.config.Journal == "" && cmd.Proto.Privileged() &&
		errors.Is(err, ErrClientsFull) && OutcomeOf(err) == NotApplied
}
