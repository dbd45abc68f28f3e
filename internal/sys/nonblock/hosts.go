package nonblock

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"sync"
	"time"
)

const (
	// lookupWait is how long a dial waits for DNS if earlier addresses are known. It is well below
	// an election timeout, because a candidate may have to dial its voters.
	lookupWait = 100 * time.Millisecond
	// lookupTimeout limits a lookup that continues in the background.
	lookupTimeout = 30 * time.Second
)

// Hosts remembers what host names resolved to, so that nodes can reconnect to each other while DNS
// is down. The zero value is ready for use.
type Hosts struct {
	// Lookup replaces net.DefaultResolver.LookupHost if it is not nil.
	Lookup func(ctx context.Context, host string) ([]string, error)

	known sync.Map // from a host name to its IP addresses
}

// Dialable returns the address to dial for a host:port. That is the same address, unless DNS is
// failing and the host has been resolved before.
func (h *Hosts) Dialable(address string) string {
	host, port, err := net.SplitHostPort(address)
	if err != nil || host == "" || net.ParseIP(host) != nil {
		return address
	}
	responded := make(chan bool, 1)
	go func() { responded <- h.refresh(host) }()
	last, known := h.known.Load(host)
	if !known {
		return address
	}
	select {
	case ok := <-responded:
		if ok {
			return address
		}
	case <-time.After(lookupWait):
	}
	// Choose at random, so that retries get past an IP address that is unreachable.
	ips := last.([]string)
	return net.JoinHostPort(ips[rand.IntN(len(ips))], port)
}

// refresh looks up a host and reports whether DNS responded. A name that no longer exists is
// forgotten, because its IP address may now belong to another host.
func (h *Hosts) refresh(host string) bool {
	lookup := h.Lookup
	if lookup == nil {
		lookup = net.DefaultResolver.LookupHost
	}
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	ips, err := lookup(ctx, host)
	if failure, ok := errors.AsType[*net.DNSError](err); ok && failure.IsNotFound {
		h.known.Delete(host)
		return true
	}
	if len(ips) > 0 {
		h.known.Store(host, ips)
	}
	return err == nil
}
