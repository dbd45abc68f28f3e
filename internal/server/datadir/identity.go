package datadir

import (
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/sys/durable"
)

// These are the formats of a data directory. Each kvonce version rejects the formats that it does
// not know.
const (
	firstFormat = 1
	levelFormat = 2 // the cluster has reached, or was about to reach, a feature level above 1
	walFormat   = 3 // the log is in raft-wal; an older version would not see the log and would vote without it
)

// ID identifies a data directory or a cluster. In JSON, it is encoded in
// hexadecimal.
type ID fsm.ID

// MarshalText implements encoding.TextMarshaler.
func (h ID) MarshalText() ([]byte, error) { return []byte(hex.EncodeToString(h[:])), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (h *ID) UnmarshalText(b []byte) error {
	raw, err := hex.DecodeString(string(b))
	if err != nil || len(raw) != len(h) {
		return fmt.Errorf("%q is not 32 hexadecimal digits", b)
	}
	copy(h[:], raw)
	return nil
}

// Peer is a member of the initial cluster.
type Peer struct {
	ID          string `json:"id"`
	RaftAddress string `json:"raft_address"` // host:port
}

// Members maps node ids to directory ids.
type Members map[string]ID

// Identity is the content of node.json.
type Identity struct {
	Format int `json:"format"`
	// FeatureLevel is the highest feature level that the log has reached. It is set only for levels
	// above 1.
	FeatureLevel uint64 `json:"feature_level,omitempty"`
	ID           string `json:"id"`
	ClusterName  string `json:"cluster_name"`
	// Directory is the directory id: 128 random bits, generated before the node serves anything.
	Directory ID `json:"folder"`
	// Cluster is the cluster id. It is zero until the node has applied it from the log.
	Cluster ID `json:"cluster,omitzero"`
	// Bootstrapped records that the Raft directory was created. If that directory is missing later,
	// the node has lost its votes.
	Bootstrapped bool `json:"bootstrapped"`
	// AwaitedFounders lists the members of a restored cluster. It is cleared once this node has
	// learned the directory ids of all those members.
	AwaitedFounders []Peer `json:"awaited_founders,omitempty"`
	// Supersedes lists the clusters that this cluster replaces. It is set once this cluster has
	// committed an entry.
	Supersedes []ID `json:"supersedes,omitempty"`
	// Contested lists the successor clusters that were running while this cluster still had a
	// quorum. Both this cluster and the successor may have acknowledged writes, so only an operator
	// can choose between them.
	Contested []ID `json:"contested,omitempty"`
}

// Founded reports whether the node may run Raft: it has its stores and knows the founders.
func (i Identity) Founded() bool { return i.Bootstrapped && len(i.AwaitedFounders) == 0 }

// inWAL reports whether the log is in raft-wal rather than in BoltDB.
func (i Identity) inWAL() bool { return i.Format >= walFormat }

// Identity returns the current identity.
func (d *Dir) Identity() Identity {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.id
}

func (d *Dir) readIdentity(id, clusterName string) error {
	b, err := os.ReadFile(filepath.Join(d.path, identityFile))
	if errors.Is(err, os.ErrNotExist) {
		return d.newIdentity(id, clusterName)
	} else if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	return d.parseIdentity(b, id, clusterName)
}

// parseIdentity decodes node.json and checks that this node and version may use the directory.
func (d *Dir) parseIdentity(b []byte, id, clusterName string) error {
	if err := json.Unmarshal(b, &d.id); err != nil || d.id.Format < firstFormat {
		return replica.Unrecoverable("data directory %s: %s is corrupt (%v); %s", d.path, identityFile, err, replica.CorruptionAdvice)
	}
	switch {
	case d.id.Format > walFormat:
		return replica.Unrecoverable("data directory %s has format %d, but this kvnode supports up to %d; "+
			"start the newer version that wrote it", d.path, d.id.Format, walFormat)
	case d.id.FeatureLevel > fsm.FeatureLevel:
		return replica.Unrecoverable("data directory %s: %w", d.path, LevelError(d.id.FeatureLevel))
	case id != "" && d.id.ID != id:
		return replica.Unrecoverable("data directory %s belongs to node %s, but --id is %s", d.path, d.id.ID, id)
	case clusterName != "" && d.id.ClusterName != clusterName:
		return replica.Unrecoverable("data directory %s belongs to cluster %q, but --cluster-name is %q",
			d.path, d.id.ClusterName, clusterName)
	}
	return nil
}

// LevelError returns the error for a feature level that this version does not support.
func LevelError(level uint64) error {
	return fmt.Errorf("the cluster is at feature level %d, but this kvnode supports up to %d; "+
		"start a newer version with the same data directory", level, fsm.FeatureLevel)
}

func (d *Dir) newIdentity(id, clusterName string) error {
	if found, err := exists(d.raft()); err != nil {
		return err
	} else if found {
		return replica.Unrecoverable("data directory %s has Raft data but no %s; %s", d.path, identityFile, replica.CorruptionAdvice)
	}
	d.id = Identity{Format: firstFormat, ID: id, ClusterName: clusterName}
	_, _ = rand.Read(d.id.Directory[:]) // never fails
	return d.save()
}

// SetCluster records the cluster id. It fails if the directory belongs to another cluster.
func (d *Dir) SetCluster(c fsm.ID) error {
	if own := d.Identity().Cluster; own != (ID{}) && own != ID(c) {
		return replica.Unrecoverable("data directory %s belongs to cluster %x, but its log belongs to %x", d.path, own, c)
	}
	return d.update(func(id *Identity) { id.Cluster = ID(c) })
}

// SetSupersedes records that this cluster has committed an entry and therefore replaces its
// predecessors.
func (d *Dir) SetSupersedes(predecessors []fsm.Predecessor) error {
	if len(d.Identity().Supersedes) > 0 {
		return nil
	}
	return d.update(func(id *Identity) {
		for _, p := range predecessors {
			id.Supersedes = append(id.Supersedes, ID(p.Cluster))
		}
	})
}

// AddContested adds a successor to Identity.Contested.
func (d *Dir) AddContested(successor ID) error {
	return d.update(func(id *Identity) { id.Contested = append(id.Contested, successor) })
}

// Founders reads the directory ids of the initial members. The result is empty on a node that
// joined the cluster later.
func (d *Dir) Founders() (Members, error) {
	b, err := os.ReadFile(filepath.Join(d.raft(), membersFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil, replica.Unrecoverable("data directory: %w", err)
	} else if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	m := Members{}
	if err := json.Unmarshal(b, &m); err != nil {
		return nil, replica.Unrecoverable("data directory: %s is corrupt: %w", membersFile, err)
	}
	return m, nil
}

// SetFounders stores the directory ids of a restored cluster's members. The ids take effect only
// after a second write clears AwaitedFounders in node.json. If the node crashes between the two
// writes, the members exchange their ids again.
func (d *Dir) SetFounders(m Members) error {
	if err := writeJSON(filepath.Join(d.raft(), membersFile), m); err != nil {
		return err
	}
	return d.update(func(id *Identity) { id.AwaitedFounders = nil })
}

// SetLevel records a feature level above 1, so that older versions cannot open the directory.
func (d *Dir) SetLevel(level uint64) error {
	return d.update(func(id *Identity) {
		id.Format, id.FeatureLevel = max(id.Format, levelFormat), max(id.FeatureLevel, level)
	})
}

// setWAL records which store holds the log.
func (d *Dir) setWAL(in bool) error {
	return d.update(func(id *Identity) {
		switch {
		case in == id.inWAL():
		case in:
			id.Format = walFormat
		case id.FeatureLevel > 1:
			id.Format = levelFormat
		default:
			id.Format = firstFormat
		}
	})
}

// update applies a change to the identity and saves the result if it differs. If saving fails,
// update reverts the change in memory, so that a retry saves it again.
func (d *Dir) update(change func(*Identity)) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	previous := d.id
	if change(&d.id); reflect.DeepEqual(previous, d.id) {
		return nil
	}
	err := d.save()
	if err != nil {
		d.id = previous
	}
	return err
}

func (d *Dir) save() error { return writeJSON(filepath.Join(d.path, identityFile), &d.id) }

func writeJSON(path string, v any) error {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	return durable.WriteFile(path, append(b, '\n'))
}
