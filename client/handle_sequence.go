package client

import (
	"errors"

	"github.com/kvonce/kvonce/client/consume"
)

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
