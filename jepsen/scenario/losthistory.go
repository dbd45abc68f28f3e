//go:build linux

package scenario

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// lostConsumer is a consumer that the workload also uses, so that the lost messages are
	// surrounded by archived messages.
	lostConsumer = "lasting"
	// lostChecked is the number of lost messages that the scenario looks up.
	lostChecked = 50
)

// recoverDuringTransfer recovers the cluster from a follower that has received archived rows, but
// not the snapshot that they belong to. The messages in those rows are part of the lost history and
// must not appear after the recovery. The workloads' clients are cut off in the meantime, so the
// follower has every write that the checkers know to be acknowledged.
func recoverDuringTransfer(ctx context.Context, r *Run) error {
	if err := r.AwaitHealthy(ctx); err != nil {
		return err
	}
	followers, err := fault.Follower(ctx, r.Env)
	if err != nil {
		return err
	}
	survivor := followers[0]
	var lost lostKeys
	attempt := func() error {
		lost++ // The survivor has caught up on the messages of an earlier attempt.
		return r.loseHistory(ctx, survivor, lost)
	}
	if err := r.withoutClients(func() error { return fault.CauseCopy(attempt) }); err != nil {
		return err
	}
	if err := r.rebuildFrom(ctx, survivor); err != nil {
		return err
	}
	for _, n := range r.Members() {
		if err := checkLostMessagesAbsent(ctx, n, lost); err != nil {
			return err
		}
	}
	return nil
}

// loseHistory kills the survivor node and writes messages while it is down. It then kills all nodes
// once the survivor has a sealed generation with those messages, but not the snapshot.
func (r *Run) loseHistory(ctx context.Context, survivor *cluster.Node, lost lostKeys) error {
	settling, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	if err := errors.Join(recordDigests(settling, r.Env), r.Kill(ctx, survivor)); err != nil {
		return err
	}
	c, err := client.Open(ctx, client.WithEndpoints(r.Cluster.Endpoints()...), client.WithLogger(quiet))
	if err != nil {
		return err
	}
	sending, stop := context.WithCancel(ctx)
	var sender sync.WaitGroup
	sender.Go(func() { sendLostMessages(sending, c, lost) })
	err = r.HoldCopy(ctx, survivor, func() error { return r.Kill(ctx, r.Members()...) })
	stop()
	sender.Wait()
	_ = c.Close(sending) // All nodes are down, so Close cannot notify the cluster.
	return err
}

// lostKeys is the number of an attempt to lose messages.
type lostKeys int

func (l lostKeys) key(i int) string { return fmt.Sprintf("lost/%d/%d", l, i) }

func sendLostMessages(ctx context.Context, c *client.Client, lost lostKeys) {
	for i := 0; ctx.Err() == nil; i++ {
		// The message will be lost whether or not this call succeeds.
		_, _ = c.Consumer(lostConsumer).Process(ctx, client.Message{Key: lost.key(i)}, nil)
		workload.Sleep(ctx, 10*time.Millisecond)
	}
}

// checkLostMessagesAbsent checks that a node's local state contains none of the lost messages.
func checkLostMessagesAbsent(ctx context.Context, n *cluster.Node, lost lostKeys) error {
	c, err := client.Open(ctx, client.WithPinnedEndpoints(n.ClientAddress()), client.WithLogger(quiet))
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }() // The client only reads, so an error from Close is irrelevant.
	for i := range lostChecked {
		err := fault.Eventually(ctx, "look up a message on "+n.ID(), func(ctx context.Context) error {
			_, err := c.Inbox().Message(ctx, lostConsumer, lost.key(i), client.Serializable())
			if err == nil {
				return &fault.Misbehaviour{Text: fmt.Sprintf("the cluster has %s from the lost history", lost.key(i))}
			} else if errors.Is(err, client.ErrNotFound) {
				return nil
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}
