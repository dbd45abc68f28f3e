package node

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// consultTimeout bounds one round of probes.
const consultTimeout = 2 * time.Second

// consult probes every known address of the other voters, checks whichever node responds, and
// returns the hellos that it accepts. At startup this reveals an outdated data directory or a
// successor before any peer counts on this node; peers that miss it are checked when they connect.
func (r *running) consult(ctx context.Context, members raft.Configuration) (accepted []*kvoncev1.PeerHello) {
	ctx, cancel := context.WithTimeout(ctx, consultTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, s := range members.Servers {
		if string(s.ID) == r.config.ID || s.Suffrage != raft.Voter {
			continue
		}
		member, found := context.WithCancel(ctx)
		defer found()
		for _, address := range r.peers.places.Of(string(s.ID)) {
			wg.Go(func() {
				h, err := r.layer.Probe(member, address)
				if err != nil || r.peers.Check(h) != nil || h.GetNodeId() != string(s.ID) {
					return
				}
				found() // its former addresses may never respond
				mu.Lock()
				defer mu.Unlock()
				accepted = append(accepted, h)
			})
		}
	}
	wg.Wait()
	return accepted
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
