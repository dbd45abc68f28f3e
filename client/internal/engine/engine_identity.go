package engine

import (
	"crypto/rand"
	"crypto/sha256"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	secretBytes = 16
	saltBytes   = 16
)

// identity is the client-side state of a registration: everything needed to keep sending requests
// under one client ID. Driver.mu guards it. The ID, secret, cluster ID and TTL never change.
type identity struct {
	id        uint64
	secret    []byte
	clusterID []byte
	ttlMs     uint64
	window    *window
	// ended reports that the cluster has ended this registration, or that its lifetime has passed
	// and the client is letting it expire. Unresolved requests are still retried, but no new
	// requests are sent under this registration.
	ended bool
	// clusterLost reports that the registration's cluster is gone, so its requests cannot be
	// resolved. It implies ended.
	clusterLost bool
	// resumed reports that the identity was loaded from a journal that may be an outdated copy.
	// probe is the request that checks whether the journal is outdated.
	resumed bool
	probe   *call
	// earlierProbe is the probe that the previous process left unresolved, or nil.
	earlierProbe *call
	// confirmed is the send time of the latest request that is known to have restarted the TTL in
	// the cluster.
	confirmed time.Time
	// lifetime is nil until the identity has written an ephemeral key.
	lifetime *Lifetime
}

func newIdentity(secret []byte, r *kvoncev1.Registered) *identity {
	return &identity{id: r.GetClientId(), secret: secret, clusterID: r.GetIncarnation(), ttlMs: r.GetTtlMs(),
		window: newWindow(r.GetWindow())}
}

func (id *identity) ttl() time.Duration { return time.Duration(id.ttlMs) * time.Millisecond }

// spent reports whether the registration has ended and has nothing left to resolve or to probe.
func (id *identity) spent() bool {
	return id.ended && !id.resumed && id.window.unresolved == 0
}

// newSecret generates a random secret for a registration.
func newSecret() []byte { return random(secretBytes) }

// verifierOf returns the hash that a registration request sends in place of the secret.
func verifierOf(secret []byte) []byte {
	v := sha256.Sum256(secret)
	return v[:]
}

// newSalt generates a random salt, which distinguishes a request from others with the same content.
func newSalt() []byte { return random(saltBytes) }

func random(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // documented never to fail
	return b
}
