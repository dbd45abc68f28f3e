package httpapi

import (
	"crypto/sha256"
	"strings"

	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/jsonsyntax"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// keyedRequest turns a write with an Idempotency-Key into an inbox message. The key is scoped to
// the operation's method and path pattern, and a different request with the same key is a conflict.
// A failed comparison is recorded like any other response.
//
// The fingerprint only finds the records that were stored at feature level 1. For any other key,
// the leader replaces it with the hash from the identity method.
func (r *request) keyedRequest(key string, t *kvoncev1.Txn) *kvoncev1.ProcessKeyedRequest {
	const principal = "" // package service fills in the user if authentication is enabled
	joined := idempotencykey.Joined
	legacyFingerprint := sha256.Sum256(joined([]byte(r.URL.EscapedPath()), []byte(r.URL.RawQuery), r.body))
	return &kvoncev1.ProcessKeyedRequest{Identity: r.identity(), Call: &kvoncev1.InboxCall{
		Consumer:   joined([]byte(principal), []byte(r.operation.method), []byte(r.operation.path)),
		MessageKey: []byte(key),
		Kind:       &kvoncev1.InboxCall_Process{Process: &kvoncev1.Process{Delivery: &kvoncev1.Delivery{Fingerprint: legacyFingerprint[:]}, Txn: t, RecordFailed: true}},
	}}
}

// identity returns a hash that distinguishes different requests with the same Idempotency-Key. It
// treats %2F in the path as a slash, because both spellings name the same stored key.
func (r *request) identity() []byte {
	content := r.body
	if r.operation.path == "/v1/txn" {
		if text, err := jsonsyntax.Canonical(r.body); err == nil {
			content = text
		}
	}
	path := strings.ReplaceAll(idempotencykey.Path(r.Request), "%2F", "/")
	return idempotencykey.Identity(r.Request, path, content)
}

// keyedWriteProblem converts the inbox status of a write with an Idempotency-Key to an error. It
// returns nil if the write has a response, whether new or replayed.
func keyedWriteProblem(out *kvoncev1.Response) *problem.Details {
	switch status := out.GetCommand().GetInbox().GetStatus(); status {
	case kvoncev1.InboxResult_PROCESSED, kvoncev1.InboxResult_DUPLICATE:
		return nil
	case kvoncev1.InboxResult_CONFLICT:
		return newProblem(keyReused, problem.Refused, idempotencykey.Reused)
	case kvoncev1.InboxResult_DUPLICATE_RESULT_GONE:
		return newProblem(kvoncev1.Code_ANSWER_GONE, problem.Applied, idempotencykey.ResponseGone)
	}
	return inboxProblem(out)
}
