package node

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/kvonce/kvonce/internal/replica"
)

// consultTimeout bounds asking the other nodes when this one starts.
const consultTimeout = 2 * time.Second

// consult asks the other voters what this node had confirmed to them, before any of them can count on it again. Those that don't
// answer in time say it when they connect.
func (r *running) consult(ctx context.Context, members raft.Configuration) {
	ctx, cancel := context.WithTimeout(ctx, consultTimeout)
	defer cancel()
	replica.AskVoters(members, func(s raft.Server) (struct{}, bool) {
		if string(s.ID) == r.config.ID {
			return struct{}{}, true
		}
		h, err := r.layer.ProbeNode(ctx, string(s.ID))
		if err == nil {
			err = r.peers.Check(h) // which ends this node if it must
		}
		return struct{}{}, err == nil
	})
}

// compareCluster warns when --initial-cluster names others than the members. Only an empty data folder is started with those; later the list
// only helps to find members that have moved.
func (r *running) compareCluster(members []raft.Server) {
	var listed, stored []string
	for _, p := range r.config.InitialCluster {
		listed = append(listed, p.ID)
	}
	for _, s := range members {
		stored = append(stored, string(s.ID))
	}
	slices.Sort(stored)
	if len(listed) > 0 && len(stored) > 0 && !slices.Equal(listed, stored) {
		r.log.Warn("--initial-cluster names others than the members of the cluster, and doesn't change them", "listed", listed, "members", stored)
	}
}

// moved returns where a member answers, if that isn't its address in the configuration any more. As long as it answers there, that one stays: it
// may be a name that an operator prefers.
func (r *running) moved(ctx context.Context, s raft.Server) string {
	id, listed := string(s.ID), string(s.Address)
	likely := r.peers.places.Of(id)
	if len(likely) == 0 || likely[0] == listed {
		return ""
	}
	if r.judge(ctx, id, likely[0]) != nil {
		return ""
	}
	if r.judge(ctx, id, listed) == nil { // last: the machine that had this address may be gone without a word, which takes all the time there is
		r.peers.places.Found(id, listed)
		return ""
	}
	return likely[0]
}

// judge asks the node at an address who it is, and says why it can't be the member id.
func (r *running) judge(ctx context.Context, id, address string) error {
	h, err := r.layer.Probe(ctx, address)
	if err != nil {
		return fmt.Errorf("node %s doesn't answer at %s: %w", id, address, err)
	}
	own := r.peers.Local()
	foreign := string(h.GetClusterIncarnation()) != string(own.GetClusterIncarnation())
	switch {
	case h.GetNodeId() != id:
		return fmt.Errorf("at %s is node %s, not %s", address, h.GetNodeId(), id)
	case foreign && (len(h.GetClusterIncarnation()) > 0 || len(h.GetFolders()) > 0):
		return fmt.Errorf("node %s belongs to another cluster", id)
	case !h.GetBootstrapped():
		return fmt.Errorf("node %s waits for the nodes of its --initial-cluster; start it with --join", id)
	case id == own.GetNodeId() && bytes.Equal(h.GetFolderIncarnation(), own.GetFolderIncarnation()):
		return nil
	}
	return r.peers.Check(h)
}
