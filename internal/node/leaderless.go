package node

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// leaderlessCheck is how often a node looks whether it still has no leader. An election takes less.
const leaderlessCheck = 5 * time.Second

// watchLeader finds out why this node knows of no leader, and says so in the log, in its health and in its status.
func (r *running) watchLeader(ctx context.Context, k *replica.Replica) {
	tick := time.NewTicker(leaderlessCheck)
	defer tick.Stop()
	for said := ""; ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		why := ""
		if k.Leader() == nil {
			why = r.whyLeaderless(ctx, k)
		}
		if why != said && why != "" {
			r.log.Warn("this node has no leader", "because", why)
		}
		said = why
		r.service.Leaderless(why)
	}
}

// whyLeaderless asks the other members what they see.
func (r *running) whyLeaderless(ctx context.Context, k *replica.Replica) string {
	var list []string
	members := k.Members().Servers
	if len(members) == 0 {
		return fmt.Sprintf("it was started with --join and belongs to no cluster yet: kvclient member add %s=%s adds it to one that runs; "+
			"if it is one of the first nodes, start it without --join and with an empty data folder", r.config.ID, r.config.AdvertiseRaft)
	}
	for _, s := range members {
		if id := string(s.ID); id != r.config.ID {
			h, err := r.layer.ProbeNode(ctx, id)
			list = append(list, r.seenBy(id, h, err))
		}
	}
	list = slices.DeleteFunc(list, func(s string) bool { return s == "" })
	if len(list) == 0 {
		return "the others answer, and no one has won an election yet"
	}
	return strings.Join(list, "; ")
}

// seenBy says what is wrong between this node and another one, by the answer of that one.
func (r *running) seenBy(id string, h *kvoncev1.PeerHello, err error) string {
	if err != nil {
		return fmt.Sprintf("%s doesn't answer (%s)", id, strings.ReplaceAll(err.Error(), "\n", ", "))
	}
	if err := r.peers.Check(h); err != nil {
		return err.Error()
	}
	finds := func(a *kvoncev1.PeerAddress) bool { return a.GetNodeId() == r.config.ID }
	if len(h.GetAddresses()) > 0 && !slices.ContainsFunc(h.GetAddresses(), finds) {
		return fmt.Sprintf("%s doesn't find this node, which advertises %s", id, r.config.AdvertiseRaft)
	}
	return ""
}
