package idempotent

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"net/http"
	"strings"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/requestkey"
)

// A request has two message keys. The current one is independent of routing. The legacy one, used
// by version 0.1.0, includes the route pattern. Until NoOlderProcess is set, the response is stored
// under the legacy key, and the record under the current key refers to it.

// maxPath is the longest path that a message key includes verbatim. Longer paths are hashed,
// because the length of message keys is limited.
const maxPath = 1024

// messageKey returns the current message key of a request.
func (h *handler) messageKey(r *http.Request, principal, key string) string {
	if h.KeyFunc != nil {
		return customMessageKey(principal, key)
	}
	path := idempotencykey.Path(r)
	if len(path) > maxPath {
		sum := sha256.Sum256([]byte(path))
		path = hex.EncodeToString(sum[:])
	}
	return requestkey.Current(principal, r.Method, path, key)
}

// legacyMessage returns the legacy message key and fingerprint of a request.
func (h *handler) legacyMessage(r *http.Request, principal, key string, body, fingerprint []byte) client.Message {
	route := r.Pattern
	if route == "" {
		route = r.URL.EscapedPath()
	}
	query := r.URL.RawQuery
	if h.FingerprintFunc != nil {
		query, body = "", fingerprint
	}
	content := sha256.Sum256([]byte(requestkey.Join(r.URL.EscapedPath(), query, string(body))))
	return client.Message{Key: requestkey.Legacy(principal, r.Method, route, key), Fingerprint: content[:]}
}

// handle executes the request at most once. It sets r.message to the message under which the
// response is stored.
func (h *handler) handle(ctx context.Context, r *run, legacy client.Message) (receipt client.Receipt, err error) {
	if h.NoOlderProcess {
		receipt, err = h.consumer.Handle(ctx, r.message, r.do)
	} else {
		receipt, err = h.consumer.Process(ctx, r.message, nil, client.RecordResult(encodeReference(&legacy)))
	}
	if err != nil {
		return receipt, err
	}
	m, ok := decodeReference(receipt.Result)
	if receipt.ResultGone && !h.NoOlderProcess {
		m, ok = legacy, true
		if err := h.checkKnown(ctx, &m); err != nil {
			return receipt, err
		}
	}
	if ok {
		r.message = m
		return h.consumer.Handle(ctx, m, r.do)
	}
	return receipt, nil
}

// errOutcomeExpired means that the request was received before, but its outcome is no longer known.
var errOutcomeExpired = errors.New("the request was received before, but its outcome is no longer known")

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

// referencePrefix marks a stored result that holds a reference to the request's legacy key rather
// than a response.
const referencePrefix = "idempotent: see "

type legacyReference struct{ Key, Fingerprint []byte }

func encodeReference(m *client.Message) []byte {
	b, _ := json.Marshal(legacyReference{[]byte(m.Key), m.Fingerprint}) // marshaling byte slices cannot fail
	return append([]byte(referencePrefix), b...)
}

func decodeReference(result []byte) (client.Message, bool) {
	text, ok := strings.CutPrefix(string(result), referencePrefix)
	var n legacyReference
	if !ok || json.Unmarshal([]byte(text), &n) != nil {
		return client.Message{}, false
	}
	return client.Message{Key: string(n.Key), Fingerprint: n.Fingerprint}, true
}
