package memcluster

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// remotes sends requests to the cluster's other nodes by calling them directly, even if their Raft
// connections are cut.
type remotes struct{ c *Cluster }

// at returns the replica and the service that have the given address. An address is a node ID
// followed by the port argument, which is "" for the Raft port.
func (r *remotes) at(address, port string) (*replica.Replica, *service.Service, error) {
	r.c.mu.Lock()
	defer r.c.mu.Unlock()
	for _, m := range r.c.Nodes {
		if m.ID+port == address && m.Replica != nil {
			return m.Replica, m.Service, nil
		}
	}
	return nil, nil, errors.New("no node at this address")
}

// ReadIndex implements replica.Remotes.
func (r *remotes) ReadIndex(ctx context.Context, id string) (uint64, error) {
	k, _, err := r.at(id, "")
	if err != nil {
		return 0, err
	}
	return k.ReadIndex(ctx)
}

// Digest implements replica.Remotes.
func (r *remotes) Digest(_ context.Context, id string, index uint64, alarm bool) (uint64, bool) {
	k, _, err := r.at(id, "")
	if err != nil {
		return 0, false
	}
	return k.Digest(index, alarm)
}

// SendArchive implements replica.Remotes.
func (r *remotes) SendArchive(_ context.Context, id string, request []byte) ([]byte, error) {
	k, _, err := r.at(id, "")
	if err != nil {
		return nil, err
	}
	return k.ReceiveArchive(request)
}

// Clock implements replica.Remotes.
func (r *remotes) Clock(_ context.Context, id string) (time.Time, error) {
	k, _, err := r.at(id, "")
	if err != nil {
		return time.Time{}, err
	}
	if hook := r.c.OnClockQuery.Load(); hook != nil {
		(*hook)()
	}
	wall, _ := k.Clock()
	return wall, nil
}

// Succession implements replica.Remotes.
func (r *remotes) Succession(ctx context.Context, id, leader string, term uint64) (*kvoncev1.SuccessionResponse, error) {
	k, _, err := r.at(id, "")
	if err != nil || (r.c.Starting.Load() && id == leader) {
		return nil, errors.New("the node is not responding")
	}
	return k.Succession(ctx, leader, term), nil
}

// Status implements replica.Remotes.
func (r *remotes) Status(_ context.Context, address string) (*kvoncev1.StatusResponse, error) {
	_, s, err := r.at(address, ":client")
	if err != nil {
		return nil, err
	}
	return s.Describe(), nil
}

// PeerStatus implements service.Remotes.
func (r *remotes) PeerStatus(_ context.Context, id string) (*kvoncev1.StatusResponse, error) {
	_, s, err := r.at(id, "")
	if err != nil {
		return nil, err
	}
	return s.Describe(), nil
}

// Uncertified implements service.Remotes. It returns nil because in-memory nodes have no ports.
func (r *remotes) Uncertified([]string) []string { return nil }

// CallFor implements service.Remotes.
func (r *remotes) CallFor(ctx context.Context, id string, m *kvoncev1.CallForRequest) (*kvoncev1.Response, error) {
	k, s, err := r.at(id, "")
	if err != nil {
		return nil, err
	}
	cluster := k.View().ClusterID()
	m.Incarnation = cluster[:]
	return s.Peer().CallFor(ctx, m)
}

// Process implements service.Remotes.
func (r *remotes) Process(ctx context.Context, id string, m *kvoncev1.ProcessKeyedRequest) (*kvoncev1.Response, error) {
	k, s, err := r.at(id, "")
	if err != nil {
		return nil, err
	}
	cluster := k.View().ClusterID()
	return s.Peer().ProcessKeyed(ctx, &kvoncev1.ProcessKeyedRequest{Incarnation: cluster[:], Call: m.GetCall(), Identity: m.GetIdentity(), Caller: m.GetCaller()})
}
