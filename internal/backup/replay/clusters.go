package replay

import (
	"context"
	"encoding/hex"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
)

// StoredCluster describes a cluster by its newest readable manifest.
type StoredCluster struct {
	history.Manifest
	oldestBase uint64
	history    *history.History
}

// ParseClusterID returns the cluster whose objects are in the store's directory of the given name.
func ParseClusterID(dir string) (fsm.ID, bool) {
	id, err := hex.DecodeString(dir)
	if err != nil || len(id) != len(fsm.ID{}) {
		return fsm.ID{}, false
	}
	return fsm.ID(id), true
}

// Clusters yields the clusters that have a base in a store, with two requests for each. An error
// about one cluster does not end the sequence.
func Clusters(ctx context.Context, store objectstore.Store) iter.Seq2[*StoredCluster, error] {
	return func(yield func(*StoredCluster, error) bool) {
		dirs, err := store.Directories(ctx, "")
		if err != nil {
			yield(nil, err)
			return
		}
		for _, dir := range dirs {
			id, ok := ParseClusterID(dir)
			if !ok {
				continue
			}
			if c, err := DescribeCluster(ctx, history.New(store, id, nil)); (c != nil || err != nil) && !yield(c, err) {
				return
			}
		}
	}
}

// DescribeCluster reads a history's newest usable manifest. It returns nil if there is none.
func DescribeCluster(ctx context.Context, h *history.History) (*StoredCluster, error) {
	bases, err := h.Bases(ctx)
	for _, b := range slices.Backward(bases) {
		if m, err := h.Manifest(ctx, b); err == nil {
			return &StoredCluster{m, bases[0].Index, h}, nil
		} else if !unusable(err) {
			return nil, err
		}
	}
	return nil, err
}

// Relative is a cluster that shares a part of another's history, and is not its ancestor.
type Relative struct {
	Cluster, Predecessor string
	End                  time.Time // the time of its last stored entry
	// Successor is false if the other cluster ran longer, as production does after a restore drill.
	Successor bool
}

func (r Relative) String() string {
	return fmt.Sprintf("cluster %s, which was restored or recovered from %s, has a backup up to %s",
		r.Cluster, r.Predecessor, r.End.Format(TimeLayout))
}

// Relatives returns the clusters in the reader's store that descend from c or from its ancestors. A
// restore of c leaves out their writes. The catalog may come from another store. With an error,
// Relatives also returns what it has found, because a long log may outlast the caller's deadline.
func (r *Reader) Relatives(ctx context.Context, c *Catalog) (relatives []Relative, failure error) {
	own := hex.EncodeToString(c.Cluster[:])
	predecessors := map[string]string{own: c.Predecessor}
	var others []*StoredCluster
	for other, err := range Clusters(ctx, r.store) {
		if err != nil && ctx.Err() != nil {
			failure = err
			break
		} else if err != nil { // credentials may be limited to one cluster
			r.warn(fmt.Errorf("cannot check for a successor of this cluster: %w", err))
			continue
		}
		others, predecessors[other.Cluster] = append(others, other), other.Predecessor
	}
	ancestors := lineage(own, predecessors)
	for _, other := range others {
		line := lineage(other.Cluster, predecessors)
		if slices.Contains(ancestors, other.Cluster) || line[len(line)-1] != ancestors[len(ancestors)-1] {
			continue
		}
		end := other.Time
		for s, err := range other.history.Segments(ctx, other.Index) {
			if err != nil {
				failure = err
				break
			}
			end = s.Time
		}
		// The indexes identify a successor whose clock was behind.
		successor := end.After(c.end) || (slices.Contains(line, own) && other.oldestBase >= c.Stored)
		relatives = append(relatives, Relative{other.Cluster, other.Predecessor, end, successor})
	}
	return relatives, failure
}

// lineage returns a cluster and its known ancestors, the oldest last.
func lineage(id string, predecessors map[string]string) (line []string) {
	for ; id != "" && !slices.Contains(line, id); id = predecessors[id] {
		line = append(line, id)
	}
	return line
}
