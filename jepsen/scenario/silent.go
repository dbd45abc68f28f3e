//go:build linux

package scenario

import (
	"context"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// isolationTime is how long the follower is partitioned. The kernel retransmits in-flight TCP
	// data with exponential backoff. With this duration, the first retransmission after the
	// partition comes 9 s after the partition ends, unless one side drops the connection.
	isolationTime = 15500 * time.Millisecond
	// forwardTimeout is how soon after the partition ends the follower must forward writes again. A
	// node drops a connection after 5 s without traffic.
	forwardTimeout = 8 * time.Second
)

func silentCut() *Scenario {
	return &Scenario{
		Name: "silent-cut",
		About: "a follower's packets are silently dropped; the cluster does not wait for it, and it forwards HTTP " +
			"requests as soon as it returns",
		Workloads: func(r *Run) []workload.Workload {
			return append(mixed(r), workload.Puts(overHTTP(r.Cluster.Nodes()...)))
		},
		Steps:  cutOffAndBack,
		Expect: check.Expect{Applied: common, FaultWindows: true},
		Gap:    5 * time.Second,
	}
}

func cutOffAndBack(ctx context.Context, r *Run) error {
	follower, err := fault.Follower(ctx, r.Env)
	if err != nil {
		return err
	}
	if err := fault.Isolate(fault.Only(follower[0])).For(ctx, r.Env, isolationTime); err != nil {
		return err
	}
	began := time.Now()
	err = fault.Until(ctx, forwardTimeout, func(ctx context.Context) error {
		_, err := overHTTP(follower[0])[0].Put(ctx, "back")
		return err
	})
	if err != nil {
		return &fault.Misbehaviour{Text: fmt.Sprintf("%s has been reconnected for %v, but does not forward writes: %v", follower[0].ID(), forwardTimeout, err)}
	}
	r.Recorder.Event(history.Event{Type: history.Note, Text: fmt.Sprintf("%s forwarded a write %v after it was reconnected", follower[0].ID(), time.Since(began).Round(time.Millisecond))})
	return nil
}
