package idempotent

import (
	"context"
	"errors"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/httponce"
)

// handle executes the request at most once. It sets r.message to the message under which the
// response is stored.
func (h *handler) handle(ctx context.Context, r *run, legacy client.Message) (receipt client.Receipt, err error) {
	execute := func() (client.Receipt, error) { return h.consumer.Handle(ctx, r.message, r.do) }
	if h.NoOlderProcess {
		receipt, err = r.poll(execute)
	} else {
		// An instance that has NoOlderProcess may be running the request under the current key.
		reference := client.RecordResult(httponce.EncodeReference(&legacy))
		receipt, err = r.poll(func() (client.Receipt, error) { return h.consumer.Process(ctx, r.message, nil, reference) })
	}
	if err != nil {
		return receipt, err
	}
	m, ok := httponce.DecodeReference(receipt.Result)
	if receipt.ResultGone && !h.NoOlderProcess {
		m, ok = legacy, true
		if err := h.checkKnown(ctx, &m); err != nil {
			return receipt, err
		}
	}
	if ok {
		r.message = m
		return r.poll(execute)
	}
	return receipt, nil
}

// errOutcomeExpired means that the request was received before, but its outcome is no longer known.
var errOutcomeExpired = errors.New(httponce.OutcomeGone.Detail)

// checkKnown returns errOutcomeExpired unless the inbox has a record for m, which is the legacy
// message for the request's current route. The reference to the legacy key is stored as a message
// result, so it may expire before the message key does. Without this check, the request would run
// again if the reference had expired and the route had been renamed.
func (h *handler) checkKnown(ctx context.Context, m *client.Message) error {
	_, err := h.Client.Inbox().Message(ctx, h.Service, m.Key)
	if errors.Is(err, client.ErrNotFound) {
		return errOutcomeExpired
	}
	return err
}
