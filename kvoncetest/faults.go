package kvoncetest

import (
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// CrashLeader crashes the leader and returns its ID. If a quorum remains, it waits for the next
// leader. A crash of the only node, or a second one among three, is an outage until [Cluster.Restart].
//
// Clients and peers see what they would after SIGKILL: all connections close, with no last response
// and no leadership transfer. The node keeps its ports reserved and its files intact.
func (c *Cluster) CrashLeader() (id string) {
	c.t.Helper()
	c.do("CrashLeader", func() error {
		leader, err := c.awaitLeader()
		if err != nil {
			return err
		}
		id = leader.id
		leader.crash()
		if _, err := c.awaitLeader(); !errors.Is(err, errNoQuorum) {
			return err
		}
		return nil
	})
	return id
}

// Restart starts the nodes that have crashed, with their data, and waits until all are ready.
func (c *Cluster) Restart() {
	c.t.Helper()
	c.do("Restart", func() error {
		// A waiting write may trigger CrashLeaderBeforeNextResponse as soon as there is a leader.
		if err := c.startStopped(); !errors.Is(err, errNoQuorum) {
			return err
		}
		return nil
	})
}

// ExpireClient expires a registration as if its TTL had passed, which deletes its stored responses
// and ephemeral keys. Pass the client's ClientID, which it has after its first write. The client
// notices with its next write or keepalive, and registers again.
//
// A client's locks belong to another registration and are not affected. To make a holder lose its
// lock, delete the key that its Key method returns.
func (c *Cluster) ExpireClient(id uint64) {
	c.t.Helper()
	c.do("ExpireClient", func() error {
		if id == 0 {
			return errors.New("the ID is 0, because a client registers only with its first write")
		}
		return c.expire(id)
	})
}

// expire calls the leader directly, so that it needs no credentials and cannot take a lost response
// from the test's next write.
func (c *Cluster) expire(id uint64) error {
	kind := &kvoncev1.Command_ExpireClients{ExpireClients: &kvoncev1.ExpireClients{Ids: []uint64{id}}}
	for deadline := time.Now().Add(timeout); ; time.Sleep(pollInterval) {
		leader, err := c.awaitLeader()
		if err != nil {
			return err
		}
		request := &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: &kvoncev1.Command{Kind: kind}}}
		caller, done := transport.Caller{Credentials: access.Credentials{Local: true}}, make(chan *kvoncev1.Response, 1)
		leader.service().Do(caller, request, func(r *kvoncev1.Response) { done <- r })
		switch r := <-done; {
		case r.GetCode() == kvoncev1.Code_OK && !r.GetCommand().GetOps()[0].GetMore():
			return nil
		case time.Now().After(deadline):
			return fmt.Errorf("%v: %s", r.GetCode(), r.GetMessage())
		}
	}
}

// do runs a method that waits for nodes. It does not call Fatal, which only the test's goroutine may.
func (c *Cluster) do(method string, f func() error) {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return
	}
	if err := f(); err != nil && c.ctx.Err() == nil {
		c.t.Errorf("kvoncetest: %s: %v", method, err)
	}
}
