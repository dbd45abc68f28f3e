package idempotent

import (
	"context"
	"errors"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/httponce"
)

// errOutcomeExpired means that the request was received before, but its outcome is no longer known.
var errOutcomeExpired = errors.New(httponce.OutcomeGone.Detail)

// handle executes the request at most once. A request that is stored under its legacy key stays
// there, because its downstream key is derived from its message key.
func (r *run) handle(ctx context.Context) (client.Receipt, error) {
	if r.KeyFunc != nil { // Such a request has no legacy key.
		return r.execute(ctx, r.message)
	}
	// The lookup comes first, because a record under the current key would hide the legacy one.
	switch hasLegacy, err := r.isRecorded(ctx, r.request.LegacyKey()); {
	case err != nil:
		return client.Receipt{}, err
	case hasLegacy:
		return r.handleWithLegacyRecord(ctx)
	}
	receipt, err := r.executeCurrent(ctx)
	// A record that never had a grant was a reference, and its route has been renamed since.
	if receipt.ResultGone && receipt.Attempts == 0 {
		return receipt, errOutcomeExpired
	}
	return receipt, err
}

// handleWithLegacyRecord gives the current key precedence, because a legacy key is shared by all
// paths of a route, so its record may belong to another request.
func (r *run) handleWithLegacyRecord(ctx context.Context) (client.Receipt, error) {
	legacy := r.request.LegacyMessage(r.message.Fingerprint)
	switch hasCurrent, err := r.isRecorded(ctx, r.message.Key); {
	case err != nil:
		return client.Receipt{}, err
	case !hasCurrent: // Version 0.1.0 stored no reference, and a reference can expire first.
		return r.execute(ctx, legacy)
	}
	receipt, err := r.executeCurrent(ctx)
	if receipt.ResultGone && r.message.Key != legacy.Key { // The reference was the expired result.
		return r.execute(ctx, legacy)
	}
	return receipt, err
}

// executeCurrent runs the request under its current key, or the key that its record refers to.
func (r *run) executeCurrent(ctx context.Context) (client.Receipt, error) {
	receipt, err := r.execute(ctx, r.message)
	if target, ok := httponce.DecodeReference(receipt.Result); ok {
		return r.execute(ctx, target)
	}
	return receipt, err
}

// execute runs the handler as message m, unless m is a duplicate.
func (r *run) execute(ctx context.Context, m client.Message) (client.Receipt, error) {
	r.message = m
	return r.poll(func() (client.Receipt, error) { return r.consumer.Handle(ctx, r.message, r.do) })
}

func (h *handler) isRecorded(ctx context.Context, messageKey string) (bool, error) {
	record, err := h.Client.Inbox().Message(ctx, h.Service, messageKey)
	if errors.Is(err, client.ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return record.State != client.MessageUnrecorded, nil
}
