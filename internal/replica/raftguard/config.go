package raftguard

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// maxAppendEntries is the maximum number of entries in one AppendEntries RPC. Transport also limits
// their total size.
const maxAppendEntries = 64

// errUnbuffered is returned if NotifyCh is unbuffered. With such a channel, Raft would block at
// every leadership change until the channel is read.
var errUnbuffered = errors.New("raft configuration: NotifyCh is unbuffered; use the channel of a Notify")

// Config returns a copy of base with the settings that this package relies on. It returns an error
// if the configuration is invalid.
func Config(base *raft.Config) (*raft.Config, error) {
	c := *base
	c.BatchApplyCh = true      // throughput depends on batching, since pipelining is off
	c.ShutdownOnRemove = false // a removed node handles its own shutdown
	c.NoLegacyTelemetry = true // do not duplicate metrics under legacy names
	c.PreVoteDisabled = false  // a rejoining node must not depose the leader
	c.MaxAppendEntries = maxAppendEntries
	// The caller restores the newest snapshot itself, because Raft might fall back to an older
	// snapshot.
	c.NoSnapshotRestoreOnStart = true
	if c.NotifyCh != nil && cap(c.NotifyCh) == 0 {
		return nil, errUnbuffered
	}
	if err := raft.ValidateConfig(&c); err != nil {
		return nil, fmt.Errorf("raft configuration: %w", err)
	}
	return &c, nil
}
