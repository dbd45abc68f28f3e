package kvoncev1

// OneShotName and OneShotTTLMs are the name and TTL with which every release of kvclient registers
// the client that runs a single command.
const (
	OneShotName  = "kvclient"
	OneShotTTLMs = 30_000
)

// IsOneShot reports whether a registration is that of a single kvclient command. Such a client
// requests the default TTL if the cluster rejects OneShotTTLMs.
func IsOneShot(name string, ttlMs uint64) bool {
	return name == OneShotName && (ttlMs == OneShotTTLMs || ttlMs == 0)
}
