package kvoncetest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvonce/kvonce/client"
)

const (
	// timeout limits each wait for the cluster. It allows for a very busy machine.
	timeout      = 2 * time.Minute
	pollInterval = 5 * time.Millisecond
)

var (
	errNoQuorum = errors.New("the cluster has no quorum until Restart is called")
	errStopped  = errors.New("the cluster has stopped")
)

// Cluster is a running cluster. Its methods report errors by failing the test that started it. All
// but [Cluster.Client] may be called from any goroutine. Faults affect every client, so do not share
// a cluster between parallel tests that cause them.
type Cluster struct {
	t      testing.TB
	output *output
	// nodeLog writes to nodeErrors. Crashes cause errors, so only a failed test shows them.
	nodeLog    output
	nodeErrors strings.Builder
	members    []*member
	// ctx is cancelled when the test ends or a node has a fatal error.
	ctx        context.Context
	cancel     context.CancelFunc
	goroutines sync.WaitGroup
	// mu serializes the methods that wait for nodes.
	mu     sync.Mutex
	losses losses
}

// Start starts a cluster of 1 or 3 nodes, and returns when all are ready. It has the default settings,
// without TLS or authentication, and is removed when the test ends.
//
// The test's output shows each fault. A fatal error in a node fails the test, and a test that fails
// also shows the errors that the nodes logged.
func Start(t testing.TB, nodes int) *Cluster {
	t.Helper()
	if nodes != 1 && nodes != 3 {
		t.Fatalf("kvoncetest: a cluster has 1 or 3 nodes, not %d", nodes)
	}
	dir := t.TempDir() // before Cleanup, so that it is removed after the nodes have stopped
	c := &Cluster{t: t, output: &output{to: t.Output()}, losses: losses{latest: map[uint64]uint64{}}}
	c.nodeLog.to = &c.nodeErrors
	c.ctx, c.cancel = context.WithCancel(context.Background())
	t.Cleanup(c.close)
	for range nodes {
		if err := c.addMember(dir); err != nil {
			t.Fatalf("kvoncetest: %v", err)
		}
	}
	if err := c.startStopped(); err != nil {
		t.Fatalf("kvoncetest: %v", err)
	}
	return c
}

// Client opens a new client of the cluster, which logs to the test's output and is closed when the
// test ends. To let your own code open its client, give it [Cluster.Endpoints] instead.
func (c *Cluster) Client(options ...client.Option) *client.Client {
	c.t.Helper()
	log := slog.New(slog.NewTextHandler(c.output, nil))
	defaults := []client.Option{client.WithEndpoints(c.Endpoints()...), client.WithLogger(log)}
	ctx, cancel := context.WithTimeout(c.ctx, timeout)
	defer cancel()
	opened, err := client.Open(ctx, append(defaults, options...)...)
	if err != nil {
		c.t.Fatalf("kvoncetest: %v", err)
	}
	c.goroutines.Go(func() {
		// Closing the client after a fatal error ends the calls that would keep the test waiting.
		<-c.ctx.Done()
		_ = opened.Close(c.ctx) // It need not deregister, because the cluster is discarded.
	})
	return opened
}

// Endpoints returns each node's host:port address for [client.WithEndpoints]. The nodes have the IDs
// n1 to n3, in this order, and keep their addresses when they restart.
func (c *Cluster) Endpoints() []string {
	var all []string
	for _, m := range c.members {
		all = append(all, m.client.address)
	}
	return all
}

// HTTPEndpoints returns each node's base URL, such as http://127.0.0.1:40123, for the HTTP API and
// the console.
func (c *Cluster) HTTPEndpoints() []string {
	var all []string
	for _, m := range c.members {
		all = append(all, "http://"+m.http.address)
	}
	return all
}

// startStopped starts the nodes that are down, and waits until all are ready.
func (c *Cluster) startStopped() error {
	running := c.running()
	for _, m := range c.members {
		if !slices.Contains(running, m) {
			if err := m.start(); err != nil {
				return err
			}
		}
	}
	if len(running) == 0 { // There is no leader to wait for, so skip Raft's timeout.
		if err := c.awaitAll((*member).checkStarted); err != nil {
			return err
		}
		c.members[0].process.Load().node.Campaign(c.ctx)
	}
	_, err := c.awaitLeader()
	return err
}

func (c *Cluster) running() []*member {
	return slices.DeleteFunc(slices.Clone(c.members), (*member).down)
}

func (c *Cluster) hasQuorum() bool { return len(c.running()) > len(c.members)/2 }

func (c *Cluster) member(id string) *member {
	if i := slices.IndexFunc(c.members, func(m *member) bool { return m.id == id }); i >= 0 {
		return c.members[i]
	}
	return nil
}

// awaitLeader waits until every running node is ready and follows a running leader.
func (c *Cluster) awaitLeader() (leader *member, err error) {
	err = c.awaitAll(func(m *member) error {
		if leader = m.leader(); leader == nil || leader.down() || leader.leader() != leader {
			return fmt.Errorf("%s has no leader", m.id)
		}
		return m.checkReady()
	})
	return leader, err
}

// awaitAll waits until all running nodes pass a check. It fails at once without a quorum.
func (c *Cluster) awaitAll(check func(*member) error) error {
	for deadline := time.Now().Add(timeout); c.ctx.Err() == nil; time.Sleep(pollInterval) {
		var err error
		for _, m := range c.running() {
			err = errors.Join(err, check(m))
		}
		switch {
		case !c.hasQuorum():
			return errNoQuorum
		case err == nil:
			return nil
		case time.Now().After(deadline):
			return fmt.Errorf("the cluster is not ready after %v: %w", timeout, err)
		}
	}
	return errStopped
}

func (c *Cluster) close() {
	c.t.Helper()
	if l := c.losses.replace(nil); l != nil && !c.t.Failed() && !c.t.Skipped() {
		c.t.Errorf("kvoncetest: %s had no effect, because no write of a Go client followed it", l.method)
	}
	c.nodeLog.close()
	if c.t.Failed() && c.nodeErrors.Len() > 0 {
		c.output.printf("the nodes logged these errors:\n%s", c.nodeErrors.String())
	}
	c.output.close()
	c.cancel()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.members {
		m.close()
	}
	c.goroutines.Wait()
}
