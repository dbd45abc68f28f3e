package fake

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/resolver"
)

// fakeDNS resolves the names that tests have defined, and leaves all others to gRPC's resolver.
type fakeDNS struct{ resolver.Builder }

type fakeRecord struct {
	delay time.Duration
	addrs []string
}

var (
	fakeRecords sync.Map
	fakeNames   atomic.Int64
)

func init() { resolver.Register(fakeDNS{resolver.Get("dns")}) }

// HostName returns a new endpoint whose every lookup takes the given time.
func HostName(delay time.Duration, addrs ...string) string {
	name := fmt.Sprintf("host%d.test:4101", fakeNames.Add(1))
	fakeRecords.Store(name, fakeRecord{delay, addrs})
	return name
}

func (d fakeDNS) Build(t resolver.Target, cc resolver.ClientConn, o resolver.BuildOptions) (resolver.Resolver, error) {
	found, ok := fakeRecords.Load(t.Endpoint())
	if !ok {
		return d.Builder.Build(t, cc, o)
	}
	record := found.(fakeRecord)
	var state resolver.State
	for _, addr := range record.addrs {
		state.Endpoints = append(state.Endpoints, resolver.Endpoint{Addresses: []resolver.Address{{Addr: addr}}})
	}
	ctx, cancel := context.WithCancel(context.Background())
	l := &fakeLookup{cancel: cancel}
	l.running.Go(func() {
		select {
		case <-time.After(record.delay):
			_ = cc.UpdateState(state)
		case <-ctx.Done():
			cc.ReportError(ctx.Err())
		}
	})
	return l, nil
}

type fakeLookup struct {
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func (*fakeLookup) ResolveNow(resolver.ResolveNowOptions) {}
func (l *fakeLookup) Close()                              { l.cancel(); l.running.Wait() }
