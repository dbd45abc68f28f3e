package consume

import (
	"context"
	"io"
	"slices"
	"sync/atomic"
)

// replaySource adapts a dead-letter target to the loop. Run can ignore a lost acknowledgement,
// because the broker redelivers the message. A replay must report it, because the letter remains.
type replaySource struct {
	Source
	firstAckError atomic.Pointer[error]
	closeError    error
}

func (s *replaySource) Receive(ctx context.Context, limit int) ([]Envelope, error) {
	received, err := s.Source.Receive(ctx, limit)
	if err == io.EOF { // A failed connection can also wrap io.EOF, so only the bare error marks the end.
		err = errSourceEnded
	}
	envelopes := slices.Clone(received)
	for i := range envelopes {
		envelopes[i].Settler = replaySettler{envelopes[i].Settler, s}
		envelopes[i].Extract = nil // The letter stays for a later replay.
	}
	return envelopes, err
}

func (s *replaySource) Close(ctx context.Context) error {
	s.closeError = s.Source.Close(ctx)
	return s.closeError
}

type replaySettler struct {
	Settler
	source *replaySource
}

func (s replaySettler) Ack(ctx context.Context) error {
	err := s.Settler.Ack(ctx)
	if err != nil {
		s.source.firstAckError.CompareAndSwap(nil, &err)
	}
	return err
}
