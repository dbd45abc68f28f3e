package client

import (
	"context"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Pause stops a consumer from starting new messages until the consumer is resumed. Workers can
// still finish the messages that they hold. The consumer need not exist yet. Pausing and resuming
// are idempotent.
func (x Inbox) Pause(ctx context.Context, consumer string) (Meta, error) {
	return x.change(ctx, "pause", &kvoncev1.InboxCall{Consumer: []byte(consumer),
		Kind: &kvoncev1.InboxCall_Pause{Pause: &kvoncev1.Pause{}}})
}

// PauseAll pauses every consumer, including those that do not exist yet.
func (x Inbox) PauseAll(ctx context.Context) (Meta, error) {
	return x.change(ctx, "pause", &kvoncev1.InboxCall{
		Kind: &kvoncev1.InboxCall_Pause{Pause: &kvoncev1.Pause{All: true}}})
}

// Resume lets one consumer start messages again, even after [Inbox.PauseAll].
func (x Inbox) Resume(ctx context.Context, consumer string) (Meta, error) {
	return x.change(ctx, "resume", &kvoncev1.InboxCall{Consumer: []byte(consumer),
		Kind: &kvoncev1.InboxCall_Resume{Resume: &kvoncev1.Resume{}}})
}

// ResumeAll resumes every consumer, including those that were paused individually.
func (x Inbox) ResumeAll(ctx context.Context) (Meta, error) {
	return x.change(ctx, "resume", &kvoncev1.InboxCall{
		Kind: &kvoncev1.InboxCall_Resume{Resume: &kvoncev1.Resume{All: true}}})
}

// AllPaused reports whether consumers are paused by default, which is the case after
// [Inbox.PauseAll], a restore or a recovery. Individual consumers may still have been
// resumed; see [ConsumerSettings].
func (x Inbox) AllPaused(ctx context.Context, options ...ReadOption) (bool, error) {
	r, err := x.query(ctx, "consumers", options, consumersQuery("", &kvoncev1.ListConsumers{Limit: 1}))
	return r.GetRead().GetInbox().GetAllPaused(), err
}
