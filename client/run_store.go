package client

import (
	"cmp"
	"context"

	"github.com/kvonce/kvonce/client/internal/store"
)

// RunStore is [Consumer.Run] for another store of this module. Applications cannot call it.
func RunStore(ctx context.Context, s store.Store[Message], source Source, options ...RunOption) error {
	config, err := newRunConfig(options)
	if err != nil {
		return err
	}
	return newRunner(s, config).run(ctx, source)
}

// ReplayStore is [Consumer.Replay] for another store of this module. Applications cannot call it.
func ReplayStore(
	ctx context.Context, s store.Store[Message], source DeadLetterSource, options ...RunOption,
) (ReplayReport, error) {
	config, err := newRunConfig(options)
	if err != nil {
		return ReplayReport{}, err
	}
	return newReplay(s, config).run(ctx, source.DeadLetters())
}

// Validate returns an error that matches [ErrInvalid] if no inbox would accept the message, because
// it has no key, has a sequence number but no entity, or exceeds a limit.
func (m *Message) Validate() error { return cmp.Or(m.validateFingerprint(), m.validate()) }
