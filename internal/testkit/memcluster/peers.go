package memcluster

import (
	"cmp"
	"context"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
)

// peers implements replica.Peers for nodes that never change their addresses and all run the
// current version.
type peers struct {
	others *remotes
	self   *Node
}

func (p peers) Records() []fsm.Node { return p.others.c.records() }
func (p peers) InitialAuth() bool   { return p.self.InitialAuth }

func (p peers) Cluster() fsm.ID { return cmp.Or(p.self.cluster, p.self.View().ClusterID()) }

func (peers) Verify(context.Context, string, string) error   { return nil }
func (peers) Probe(context.Context, string) error            { return nil }
func (peers) NewAddress(context.Context, raft.Server) string { return "" }

func (peers) FeatureLevel(context.Context, raft.Server) (uint64, error) {
	return fsm.FeatureLevel, nil
}

func (p peers) Exited(_ context.Context, id string) (exited, responds bool) {
	if p.self.Reading.Load() {
		return false, true
	}
	_, _, err := p.others.at(id, "")
	return err != nil, err == nil
}
