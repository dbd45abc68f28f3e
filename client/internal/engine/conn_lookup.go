package engine

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/status"
)

// lookups holds a client's unfinished DNS lookups, so that a timeout can name them.
type lookups struct {
	addrs sync.Map // from *lookup to its address
	// bypassesProxy reports that the caller's dial options, such as a dialer, override the
	// environment's proxy. That shows in a lookup, which gRPC otherwise leaves to the proxy.
	bypassesProxy atomic.Bool
}

const waitingForLookup = "; waiting for the DNS lookup of "

func (l *lookups) list() (addrs []string) {
	for _, addr := range l.addrs.Range {
		addrs = append(addrs, addr.(string))
	}
	slices.Sort(addrs)
	return slices.Compact(addrs)
}

// suffix returns the text to append to a timeout's message, or "" if no lookup is unfinished.
func (l *lookups) suffix() string {
	if addrs := l.list(); len(addrs) > 0 {
		return waitingForLookup + strings.Join(addrs, ", ")
	}
	return ""
}

// explain turns the timeout of an RPC into Unavailable if the lookup of its address is unfinished.
func (l *lookups) explain(ctx context.Context, addr string, err error) error {
	timedOut := slices.Contains([]codes.Code{codes.DeadlineExceeded, codes.Canceled}, status.Code(err))
	if timedOut && slices.Contains(l.list(), addr) && !errors.Is(ctx.Err(), context.Canceled) {
		return status.Error(codes.Unavailable, "no connection"+waitingForLookup+addr)
	}
	return err
}

// lookup observes gRPC's DNS resolver for one connection. It stays unused if the caller's dial
// options have their own resolver.
type lookup struct {
	resolver.Builder
	unfinished *lookups
	shuffle    bool
	// ended is when the first result arrived.
	ended atomic.Pointer[time.Time]
}

func (d *Driver) newLookup(addr string) *lookup {
	return &lookup{Builder: resolver.Get("dns"), unfinished: &d.engine.lookups,
		shuffle: d.mayBeLoadBalancer(addr)}
}

// mayBeLoadBalancer needs no mutex, because the configured endpoints never change.
func (d *Driver) mayBeLoadBalancer(addr string) bool {
	return d.engine.endpoints.mayBeLoadBalancer(addr)
}

// Build implements resolver.Builder.
func (l *lookup) Build(t resolver.Target, cc resolver.ClientConn, o resolver.BuildOptions) (resolver.Resolver, error) {
	if proxyFor(t.Endpoint()) != "" {
		l.unfinished.bypassesProxy.Store(true)
	}
	l.unfinished.addrs.Store(l, t.Endpoint())
	r, err := l.Builder.Build(t, lookupResults{cc, l}, o)
	if err != nil {
		l.end()
	}
	return r, err
}

func (l *lookup) end() {
	l.ended.CompareAndSwap(nil, new(time.Now()))
	l.unfinished.addrs.Delete(l)
}

func (l *lookup) running() bool {
	_, running := l.unfinished.addrs.Load(l)
	return running
}

// dominates reports whether most of the time since the dial was spent on the lookup.
func (l *lookup) dominates(dialed time.Time) bool {
	if l.running() {
		return true
	}
	// The end method stores the time before it stops the lookup, so it must be read second.
	ended := l.ended.Load()
	return ended != nil && ended.Sub(dialed) > time.Since(*ended)
}

// lookupResults gets a result or an error even if its lookup is cancelled.
type lookupResults struct {
	resolver.ClientConn
	lookup *lookup
}

// UpdateState implements resolver.ClientConn.
func (r lookupResults) UpdateState(s resolver.State) error {
	r.lookup.end()
	if r.lookup.shuffle {
		s.Endpoints = shuffled(s.Endpoints)
	}
	return r.ClientConn.UpdateState(s)
}

// ReportError implements resolver.ClientConn.
func (r lookupResults) ReportError(err error) {
	r.lookup.end()
	r.ClientConn.ReportError(err)
}

// shuffled lets a new connection reach another node, even if a name's addresses have a fixed order.
// The preferred IP version stays first, unlike with gRPC's shuffle, because the other may not work.
func shuffled(all []resolver.Endpoint) []resolver.Endpoint {
	isIPv6 := func(e resolver.Endpoint) bool {
		return len(e.Addresses) > 0 && strings.HasPrefix(e.Addresses[0].Addr, "[")
	}
	var first, last []resolver.Endpoint
	for _, i := range rand.Perm(len(all)) {
		if isIPv6(all[i]) == isIPv6(all[0]) {
			first = append(first, all[i])
		} else {
			last = append(last, all[i])
		}
	}
	return append(first, last...)
}
