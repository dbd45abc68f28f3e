package adapter

import (
	"time"

	"github.com/kvonce/kvonce/client/consume"
)

const maxClockSkew = 5 * time.Minute

// DescribeCopy returns the Consumer, Reason and Code of a dead letter. label returns the value of
// one of its headers, or "".
//
// otherSource is empty, unless the letter is known to come from another source than the one that is
// being replayed, such as "queue refunds". Such a letter belongs to another consumer even if the
// names are equal, because it needs that source's Key function and handler.
func DescribeCopy(label func(name string) string, replay consume.SourceConfig, otherSource string) consume.DeadLetterCopy {
	consumer := label(ConsumerHeader)
	if consumer == HeaderValue(replay.Consumer) { // A header cannot hold every name unchanged.
		consumer = replay.Consumer
	}
	switch {
	case otherSource == "":
	case consumer == "":
		consumer = "the consumer of " + otherSource
	default:
		consumer += " on " + otherSource
	}
	return consume.DeadLetterCopy{Consumer: consumer, Reason: label(ReasonHeader), Code: consume.Code(label(CodeHeader))}
}

// Earliest returns the earliest plausible time, or the zero time. A producer's timestamp can be
// anything. A time that is too early only makes a replay leave the letter, but one that is too late
// could let it apply the message twice.
func Earliest(times ...time.Time) (first time.Time) {
	limit := time.Now().Add(maxClockSkew)
	for _, t := range times {
		if t.Unix() > 0 && t.Before(limit) && (first.IsZero() || t.Before(first)) {
			first = t
		}
	}
	return first
}
