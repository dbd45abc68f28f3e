package cluster

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// handshake builds this node's hello message and verifies the hello messages of its peers. It
// implements transport.Hellos.
type handshake struct {
	config         *Config
	addresses      *addressBook
	confirmed      *replica.Confirmations
	directories    *replica.Directories
	foreignNodes   *foreignNodes
	storeExclusion func(error) error // see datadir.Dir.StoreExclusion

	mu       sync.Mutex
	identity datadir.Identity    // peers must support at least this identity's feature level
	members  datadir.Members     // set at bootstrap; nil until then
	replica  *replica.Replica    // nil until the replica has started
	known    map[string]fsm.Node // what peers reported about themselves
	secured  map[string]bool     // whether each peer has a certificate
	peerAuth bool                // a peer was started with --initial-auth
	exitErr  error               // why this node left the cluster
}

func newHandshake(c *Config, id datadir.Identity) *handshake {
	hs := &handshake{config: c, identity: id, known: map[string]fsm.Node{}, secured: map[string]bool{},
		confirmed: &replica.Confirmations{}, directories: &replica.Directories{},
		foreignNodes: &foreignNodes{wake: make(chan struct{}, 1), contacts: map[datadir.ID]contact{}}}
	hs.addresses = newAddressBook(c.ID, c.AdvertiseRaft, slices.Concat(c.InitialCluster, id.AwaitedFounders), hs.membership)
	return hs
}

// loadHandshake creates the handshake and loads the founders' directory ids before the first hello
// is sent. A peer with an empty directory relies on those ids, and may connect while this node is
// still reading its log.
func loadHandshake(c *Config, dir *datadir.Dir) (hs *handshake, err error) {
	hs = newHandshake(c, dir.Identity())
	hs.storeExclusion = dir.StoreExclusion
	if dir.Identity().Founded() {
		err = hs.loadFounders(dir)
	}
	return hs, err
}

// loadFounders records the directory ids that the initial members must have, and includes them in
// all later hello messages.
func (hs *handshake) loadFounders(dir *datadir.Dir) error {
	m, err := dir.Founders()
	if err != nil {
		return err
	}
	for id, directory := range m {
		hs.directories.AddFounder(id, fsm.ID(directory))
	}
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.identity, hs.members = dir.Identity(), m
	return nil
}

// membership returns the members in the Raft log, or nil if the log has not been read yet.
func (hs *handshake) membership() []raft.Server {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	return hs.membershipLocked()
}

// membershipLocked is like the membership method, but the caller must hold hs.mu.
func (hs *handshake) membershipLocked() []raft.Server {
	if hs.replica == nil {
		return nil
	}
	return hs.replica.Members().Servers
}

// started stores the running replica and refreshes the identity.
func (hs *handshake) started(identity func() datadir.Identity, k *replica.Replica) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.identity, hs.replica = identity(), k // Raft may have raised the feature level
}

// identityChanged refreshes the cached identity after the cluster id or the required feature level
// has changed. The two can change concurrently, so the identity is read under the lock to ensure
// that the latest value wins.
func (hs *handshake) identityChanged(identity func() datadir.Identity) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.identity = identity()
}

// Cluster returns the cluster id, or zero if it is not known yet.
func (hs *handshake) Cluster() fsm.ID {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	return fsm.ID(hs.identity.Cluster)
}

// levelLocked returns the feature level that this node advertises. A node that holds the level
// appears to support nothing newer, so leaders of every version respect the hold. The caller must
// hold hs.mu.
func (hs *handshake) levelLocked() uint64 {
	return max(cmp.Or(hs.config.HoldLevel, fsm.FeatureLevel), requiredLevel(hs.identity))
}

// requiredLevel returns the feature level that every node must support, including this one.
func requiredLevel(id datadir.Identity) uint64 { return max(fsm.MinServingLevel, id.FeatureLevel) }

// checkLevel rejects a peer that lacks the required feature level. The caller must hold hs.mu.
func (hs *handshake) checkLevel(h *kvoncev1.PeerHello) error {
	required := requiredLevel(hs.identity)
	if uint64(h.GetFeatureLevel()) >= required {
		return nil
	}
	remedy := "upgrade it, or start it with --hold-feature-level 0 if it holds the level"
	if hs.identity.FeatureLevel < fsm.MinServingLevel {
		remedy = "a cluster below that level cannot be upgraded node by node: save a backup, and then either " +
			"stop all nodes and upgrade them, or first reach the level with all nodes on version 0.10.0"
	}
	return fmt.Errorf("node %s (version %s) supports feature level %d, but level %d is required; %s",
		h.GetNodeId(), h.GetVersion(), h.GetFeatureLevel(), required, remedy)
}

// Local implements transport.Hellos.
func (hs *handshake) Local() *kvoncev1.PeerHello {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	members := hs.membershipLocked()
	h := &kvoncev1.PeerHello{
		Protocol:          transport.PeerProtocol,
		ClusterName:       hs.config.ClusterName,
		NodeId:            hs.config.ID,
		FolderIncarnation: slices.Clone(hs.identity.Directory[:]),
		ClientAddress:     hs.config.AdvertiseClient,
		HttpAddress:       hs.config.AdvertiseHTTP,
		Version:           hs.config.Version,
		FeatureLevel:      uint32(hs.levelLocked()),
		Bootstrapped:      hs.identity.Founded(),
		Folders:           wireMembers(hs.members),
		Voters:            wireMembers(hs.voters(members)),
		HasLeader:         hs.replica != nil && hs.replica.Leader() != nil,
		Replaced:          wireIDs(hs.identity.Supersedes),
		Contested:         wireIDs(hs.identity.Contested),
		Confirmed:         hs.confirmed.List(members),
		HasCertificate:    hs.config.HasCertificate,
		InitialAuth:       hs.config.InitialAuth,
		Addresses:         append([]*kvoncev1.PeerAddress{{NodeId: hs.config.ID, RaftAddress: hs.config.AdvertiseRaft}}, hs.addresses.verified(members)...),
	}
	if hs.identity.Cluster != (datadir.ID{}) {
		h.ClusterIncarnation = slices.Clone(hs.identity.Cluster[:])
	}
	for _, peer := range hs.config.InitialCluster {
		h.InitialCluster = append(h.InitialCluster, &kvoncev1.PeerAddress{NodeId: peer.ID, RaftAddress: peer.RaftAddress})
	}
	return h
}

// Check implements transport.Hellos. It returns an error if the peer must be rejected.
func (hs *handshake) Check(h *kvoncev1.PeerHello) error {
	if err := transport.CheckPeerProtocol(h); err != nil {
		return err
	}
	hs.mu.Lock()
	defer hs.mu.Unlock()
	switch {
	case h.GetClusterName() != hs.config.ClusterName:
		return fmt.Errorf("node %s belongs to cluster %q, expected %q", h.GetNodeId(), h.GetClusterName(), hs.config.ClusterName)
	case len(h.GetClusterIncarnation()) > 0 && hs.identity.Cluster != (datadir.ID{}) && string(h.GetClusterIncarnation()) != string(hs.identity.Cluster[:]):
		hs.foreignNodes.note(h)
		return fmt.Errorf("node %s belongs to cluster %x, expected %x%s", h.GetNodeId(), h.GetClusterIncarnation(), hs.identity.Cluster, hs.replaced(h))
	case hs.isOwn(h):
		return fmt.Errorf("node %s dialed itself at another member's former address; "+
			"this is harmless while that member is being replaced or moved", h.GetNodeId())
	case h.GetNodeId() == hs.config.ID:
		return fmt.Errorf("duplicate node id %s; each node needs its own --id", h.GetNodeId())
	}
	if err := hs.checkLevel(h); err != nil {
		return err
	}
	if err := hs.checkDirectory(h); err != nil {
		return err
	}
	hs.checkOwnDirectory(h)
	return hs.compare(h)
}

// isOwn reports whether this node itself sent the hello. It also compares the address, to
// distinguish this node from one that runs on a copy of this node's data directory.
func (hs *handshake) isOwn(h *kvoncev1.PeerHello) bool {
	return h.GetNodeId() == hs.config.ID && idOf(h.GetFolderIncarnation()) == hs.identity.Directory &&
		ownAddress(h) == hs.config.AdvertiseRaft
}

// checkDirectory rejects a node that has a member's id but not that member's data directory.
func (hs *handshake) checkDirectory(h *kvoncev1.PeerHello) error {
	id := h.GetNodeId()
	want, pinned := hs.directories.Of(id)
	wiped := pinned && datadir.ID(want) != idOf(h.GetFolderIncarnation())
	if !pinned && len(h.GetClusterIncarnation()) == 0 && len(h.GetFolders()) == 0 {
		// Data directories written by 0.1.0 and 0.2.0 may lack the directory id of a founder. But a
		// voter never has an empty directory, so an empty node with a voter's id must have been
		// wiped.
		wiped = slices.ContainsFunc(hs.membershipLocked(), func(s raft.Server) bool { return string(s.ID) == id && s.Suffrage == raft.Voter })
	}
	if wiped {
		return fmt.Errorf("node %s no longer has its original data directory, so it must not vote; %s", id, replica.MountOrReplace)
	}
	return nil
}

// checkOwnDirectory stops this node if it has a voter's id but an empty data directory. Its peers
// reject it anyway; exiting with an error shows the operator the reason.
func (hs *handshake) checkOwnDirectory(h *kvoncev1.PeerHello) {
	if hs.replica == nil || hs.exitErr != nil || hs.identity.Cluster != (datadir.ID{}) || len(hs.members) > 0 {
		return
	}
	if want, voter := membersOf(h.GetVoters())[hs.config.ID]; voter && want != hs.identity.Directory {
		hs.exitErr = replica.Unrecoverable("node %s knows %s as a voter with another data directory; %s",
			h.GetNodeId(), hs.config.ID, replica.MountOrReplace)
		hs.config.Stop()
	}
}

// voters returns the recorded directory ids of those servers that are voters.
func (hs *handshake) voters(servers []raft.Server) datadir.Members {
	m := datadir.Members{}
	for _, s := range servers {
		if directory, ok := hs.directories.Of(string(s.ID)); ok && s.Suffrage == raft.Voter {
			m[string(s.ID)] = datadir.ID(directory)
		}
	}
	return m
}

// replaced returns the text that explains why a node is rejected, if this cluster supersedes that
// node's cluster.
func (hs *handshake) replaced(h *kvoncev1.PeerHello) string {
	if !slices.Contains(hs.identity.Supersedes, idOf(h.GetClusterIncarnation())) {
		return ""
	}
	return ", which was restored or recovered from it (see docs/operations/runbook.md#two-clusters-are-running)"
}

// retire makes the node reject all peers and exit.
func (hs *handshake) retire(reason error) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.exitErr = reason
	hs.config.Stop()
}

// Retired returns the reason why this node no longer takes part in its cluster, or nil if it still
// does.
func (hs *handshake) Retired() error {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	return hs.exitErr
}

// compare stops this node if, according to a peer, this node once acknowledged entries that are now
// missing from its log. Such a node has lost votes and entries that other nodes rely on, so it
// rejects all further Raft connections. The exclusion is stored under the lock, so that no
// handshake completes in the meantime.
func (hs *handshake) compare(h *kvoncev1.PeerHello) error {
	for _, c := range h.GetConfirmed() {
		if c.GetNodeId() != hs.config.ID || hs.replica == nil || hs.exitErr != nil {
			continue
		}
		if last := hs.replica.Stats().LastLogIndex; last < c.GetIndex() {
			hs.exitErr = replica.NewExclusion(replica.RolledBack, "node %s acknowledged entry %d, but its log ends at %d: its "+
				"data directory is an older copy, or its disk lost synced writes; put the latest data back, or remove "+
				"the node and add it under a new id (kvclient member)", hs.config.ID, c.GetIndex(), last)
			if hs.sharesLog(h) {
				hs.exitErr = hs.storeExclusion(hs.exitErr)
			}
			hs.config.Fatal(hs.exitErr)
		}
	}
	return hs.exitErr
}

// sharesLog reports whether a peer's log indexes are known to refer to this node's log. A node that
// has not learned its cluster id accepts peers of any cluster with the same name, and such a
// cluster may use the same node ids. The caller must hold hs.mu.
func (hs *handshake) sharesLog(h *kvoncev1.PeerHello) bool {
	if own := hs.identity.Cluster; own != (datadir.ID{}) && own == idOf(h.GetClusterIncarnation()) {
		return true
	}
	directory, voter := membersOf(h.GetVoters())[hs.config.ID]
	return voter && directory == hs.identity.Directory
}

// Learned implements transport.Hellos: it records a peer's hello.
func (hs *handshake) Learned(h *kvoncev1.PeerHello, _ string) {
	n := fsm.Node{ID: h.GetNodeId(), ClientAddress: h.GetClientAddress(), HTTPAddress: h.GetHttpAddress(),
		RaftAddress: ownAddress(h), Version: h.GetVersion(), FeatureLevel: uint64(h.GetFeatureLevel())}
	copy(n.DirectoryID[:], h.GetFolderIncarnation())
	hs.addresses.learn(h)
	hs.mu.Lock()
	defer hs.mu.Unlock()
	if hs.sharesLog(h) {
		hs.confirmed.Heard(h.GetConfirmed())
	}
	hs.known[n.ID], hs.secured[n.ID] = n, h.GetHasCertificate()
	hs.peerAuth = hs.peerAuth || h.GetInitialAuth()
}

// InitialAuth reports whether this node or a peer wants a new cluster to start with authentication.
// One is enough, so that the result does not depend on which founder wins the first election.
func (hs *handshake) InitialAuth() bool {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	return hs.config.InitialAuth || hs.peerAuth
}

// uncertified returns the members that did not report a TLS certificate when they last connected.
func (hs *handshake) uncertified(members []string) (list []string) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	for _, id := range members {
		if !hs.secured[id] && (id != hs.config.ID || !hs.config.HasCertificate) {
			list = append(list, id)
		}
	}
	return list
}

// Records returns the node records that the replicated state should contain, sorted by id. The list
// includes this node's own record.
func (hs *handshake) Records() []fsm.Node {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	list := []fsm.Node{{ID: hs.config.ID, DirectoryID: fsm.ID(hs.identity.Directory), RaftAddress: hs.config.AdvertiseRaft,
		ClientAddress: hs.config.AdvertiseClient, HTTPAddress: hs.config.AdvertiseHTTP, Version: hs.config.Version, FeatureLevel: hs.levelLocked()}}
	for _, n := range hs.known {
		if pinned, ok := hs.directories.Of(n.ID); !ok || pinned == n.DirectoryID {
			list = append(list, n)
		}
	}
	slices.SortFunc(list, func(a, b fsm.Node) int { return cmp.Compare(a.ID, b.ID) })
	return list
}

func idOf(wire []byte) (id datadir.ID) {
	copy(id[:], wire)
	return id
}

func wireIDs(ids []datadir.ID) (wire [][]byte) {
	for _, id := range ids {
		wire = append(wire, id[:])
	}
	return wire
}

func containsID(wire [][]byte, id datadir.ID) bool {
	return slices.ContainsFunc(wire, func(b []byte) bool { return bytes.Equal(b, id[:]) })
}

func membersOf(list []*kvoncev1.PeerFolder) datadir.Members {
	m := datadir.Members{}
	for _, f := range list {
		m[f.GetNodeId()] = idOf(f.GetFolderIncarnation())
	}
	return m
}

func wireMembers(m datadir.Members) (list []*kvoncev1.PeerFolder) {
	for _, id := range slices.Sorted(maps.Keys(m)) {
		directory := m[id]
		list = append(list, &kvoncev1.PeerFolder{NodeId: id, FolderIncarnation: directory[:]})
	}
	return list
}
