package adapter

import (
	"bytes"
	"cmp"
	"fmt"

	"github.com/kvonce/kvonce/client/consume"
)

// OtherRoute is a value for a lost subject or routing key. It has several segments, because a key
// is often derived from only one.
const OtherRoute = "1.2.3.4.5.6.7.8"

// Lost is a field of the original message that a dead letter does not have.
type Lost[M any] struct {
	Field string
	// Vary gives the field another value. It receives a shallow copy of the message, so it must
	// replace a map instead of modifying it.
	Vary func(*M)
}

// Restored returns describe(message) for a message that was restored from a dead letter. The
// envelope is invalid if it depends on a lost field, because the inbox would get another key or
// sequence number than the original had. It could then apply a message twice, take it for a
// duplicate of another, or make later messages stale.
//
// The variations accumulate, to detect a function that needs several fields together. They cannot
// detect a function that reacts only to one particular value.
func Restored[M any](message M, describe func(M) consume.Envelope, lost []Lost[M]) consume.Envelope {
	varied, variants := message, make([]consume.Envelope, len(lost))
	for i, field := range lost {
		field.Vary(&varied)
		variants[i] = describe(varied)
	}
	envelope := describe(message)
	for i, variant := range variants {
		if part := difference(envelope, variant); part != "" {
			err := fmt.Errorf("the message's %s depends on its original %s, which the dead letter lacks", part, lost[i].Field)
			if cause := cmp.Or(envelope.Invalid, variant.Invalid); cause != nil {
				err = fmt.Errorf("%w: %w", err, cause)
			}
			envelope.Invalid = err
			break
		}
	}
	return envelope
}

// difference names the first part that matters to the inbox and differs, or returns "".
func difference(a, b consume.Envelope) string {
	switch x, y := a.Message, b.Message; {
	case (a.Invalid == nil) != (b.Invalid == nil):
		return "validity"
	case a.Invalid != nil:
		return ""
	case x.Key != y.Key:
		return "key"
	case x.Entity != y.Entity:
		return "entity"
	case x.Sequence != y.Sequence:
		return "sequence number"
	case !bytes.Equal(x.Fingerprint, y.Fingerprint), len(x.Fingerprint) == 0 && !bytes.Equal(x.Body, y.Body):
		return "fingerprint"
	}
	return ""
}
