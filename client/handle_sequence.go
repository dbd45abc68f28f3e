package client

import (
	"context"
	"errors"

	"github.com/kvonce/kvonce/client/consume"
)

// intentLevel is the lowest feature level that accepts the fields sequence_unset and else_branch.
const intentLevel = 6

// declareUnsetSequence keeps a message that may lack its sequence from becoming stale permanently, if
// the cluster supports that. The level is not cached, because a restored cluster can have a lower one.
func (t *task) declareUnsetSequence(ctx context.Context) error {
	if t.message.Entity == "" || t.message.Sequence != 0 {
		return nil
	}
	c := *t.consumer
	ctx, cancel := t.beginContext(ctx)
	defer cancel()
	c.calls.begin()
	view, err := c.client.Inbox().consumerView(ctx, c.name, nil)
	c.calls.end(ctx.Err() == nil)
	c.sequenceUnset = view.GetFeatureLevel() >= intentLevel
	t.consumer = &c
	if err != nil {
		return err
	}
	return interruptionOf(t.interrupts())
}

// asUnsetSequence returns the reason to dead-letter the message, if err means that the message is
// stale only because neither it nor its predecessor has a sequence. Otherwise it returns nil.
func (t *task) asUnsetSequence(err error) error {
	stale, ok := errors.AsType[*MessageError](err)
	if !ok || !stale.sameSequence || t.message.Sequence != 0 || !hasCodeOf(err, ErrStale) {
		return nil
	}
	reason := *stale
	reason.err = consume.NewUnsetSequenceError()
	reason.err.Meta = stale.err.Meta
	return &reason
}
