package client

import (
	"unicode/utf8"

	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// IfVersion returns an Inbox whose verdicts apply only if their target still has the given version.
// Otherwise they return [ErrVersionChanged], or [ErrNotFound] if the target is gone. Pass
// [MessageRecord.Version] to resolve, stop or unstop a message, and [DeadLetter.Version] to retry,
// redrive or discard a dead letter:
//
//	_, err := inbox.IfVersion(d.Version).Retry(ctx, d)
//
// An empty version makes a verdict return [ErrInvalid], so that a condition is never dropped by
// mistake.
func (x Inbox) IfVersion(version string) Inbox {
	x.version, x.conditional = version, true
	return x
}

// verdict returns the command for an operator's call, including the condition of [Inbox.IfVersion].
func (x Inbox) verdict(op string, m *kvoncev1.InboxCall) (engine.Command, error) {
	if x.conditional {
		if x.version == "" || !utf8.ValidString(x.version) {
			return engine.Command{}, invalidField(op, "the version is empty or not valid UTF-8")
		}
		if !m.RequireVersion(x.version) {
			return engine.Command{}, invalidField(op, "this call cannot be conditional on a version")
		}
	}
	return engine.Command{Op: op, Proto: &kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: m}}}, nil
}
