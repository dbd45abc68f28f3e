// Package legacyrequest stores HTTP requests as the middleware of 0.2.0 to 0.10.0 did by default:
// under their legacy key, with a reference under their current key.
package legacyrequest

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/jsonsyntax"
	"github.com/kvonce/kvonce/internal/wire/requestkey"
)

// maxPath is the longest path that a current key includes without hashing it.
const maxPath = 1024

// Wrap is like m.Wrap, but first stores the reference, which the middleware then follows. It
// supports neither forms nor the options KeyFunc and FingerprintFunc.
func Wrap(t testing.TB, m idempotent.Middleware, next http.Handler) http.Handler {
	wrapped := m.Wrap(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		assert.NoError(t, err)
		r.Body = io.NopCloser(bytes.NewReader(body))
		assert.NoError(t, storeReference(&m, r, body))
		wrapped.ServeHTTP(w, r)
	})
}

func storeReference(m *idempotent.Middleware, r *http.Request, body []byte) error {
	key, err := idempotencykey.Parse(r.Header)
	if err != nil {
		return err
	}
	principal := m.Principal(r)
	if principal == idempotent.Anonymous {
		principal = ""
	}
	path := r.URL.EscapedPath()
	legacyKey := requestkey.Legacy(principal, r.Method, cmp.Or(r.Pattern, path), key)
	legacyFingerprint := sha256.Sum256([]byte(requestkey.Join(path, r.URL.RawQuery, string(body))))
	target, err := json.Marshal(map[string][]byte{"Key": []byte(legacyKey), "Fingerprint": legacyFingerprint[:]})
	if err != nil {
		return err
	}
	reference := client.RecordResult(append([]byte("idempotent: see "), target...))
	current := client.Message{Key: currentKey(principal, r, key), Fingerprint: fingerprint(r, body, m.Deciding)}
	_, err = m.Client.Consumer(m.Service).Process(r.Context(), current, nil, reference)
	if _, decided := errors.AsType[*client.MessageError](err); decided { // The middleware finds the same state.
		return nil
	}
	return err
}

func currentKey(principal string, r *http.Request, key string) string {
	path := idempotencykey.Path(r)
	if len(path) > maxPath {
		sum := sha256.Sum256([]byte(path))
		path = hex.EncodeToString(sum[:])
	}
	return requestkey.Current(principal, r.Method, path, key)
}

func fingerprint(r *http.Request, body []byte, deciding []string) []byte {
	mediaType := r.Header.Get("Content-Type")
	if canonical, err := jsonsyntax.Canonical(body); err == nil && mediaType == "application/json" {
		body = canonical
	}
	content := idempotencykey.Joined([]byte(mediaType), nil, body)
	return idempotencykey.Identity(r, idempotencykey.Path(r), content, deciding...)
}
