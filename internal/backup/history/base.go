package history

import (
	"bytes"
	"context"
	"encoding/hex"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvonce/kvonce/fsm"
)

// maxManifestBytes allows for about 100,000 parts.
const maxManifestBytes = 64 << 20

// Base describes a stored backup file.
type Base struct {
	Name  string // of the backup file
	Index uint64
	// Time is when the base was started, by the writer's clock. Stored is when it was completed, by
	// the store's clock; only Bases sets it.
	Time, Stored time.Time
	Size         int64
	Encrypted    bool

	stem         string
	hasManifest  bool
	manifestSize int64 // makes two listings of a base differ if its manifest was cut
}

func (b Base) complete() bool { return b.Name != "" && b.hasManifest }

// HasManifest reports whether the base was completed.
func (b Base) HasManifest() bool { return b.hasManifest }

// PrecedesItsState reports whether the base was started clearly before the time in its manifest. A
// clock then went backwards, so that time may be an earlier entry's; see fsm.State.EntryWall.
func (b Base) PrecedesItsState(m Manifest) bool { return m.Time.Sub(b.Time) > time.Second }

// ManifestName returns the name of the base's manifest.
func (b Base) ManifestName() string { return b.stem + manifestSuffix }

// Manifest describes a base. It is never encrypted, so that nodes can check a base before they
// prune.
type Manifest struct {
	// Cluster and Predecessor are cluster IDs in hexadecimal.
	Cluster     string `json:"cluster"`
	ClusterName string `json:"cluster_name"`
	Predecessor string `json:"predecessor,omitempty"`
	// Index, Term and Time are those of the last entry.
	Index        uint64    `json:"index"`
	Term         uint64    `json:"term"`
	Time         time.Time `json:"time"`
	Revision     uint64    `json:"revision"`
	Digest       uint64    `json:"digest,string"`
	FeatureLevel uint64    `json:"feature_level"`
	// SHA256 is the checksum of the stored bytes.
	SHA256 string `json:"sha256"`
	// Recipients is a hash of the public keys, if all writers used the same ones when the base was
	// started. A restore does not need it.
	Recipients string `json:"recipients,omitempty"`
	// Parts hold the archived messages, in the order of time. Without parts, the backup file does.
	Parts []Part `json:"parts,omitempty"`
}

// PartBytes returns the stored size of the base's parts.
func (m Manifest) PartBytes() (size int64) {
	for _, p := range m.Parts {
		size += p.Size
	}
	return size
}

// Bases returns the complete bases, ascending by Index, from one listing.
func (h *History) Bases(ctx context.Context) ([]Base, error) {
	all, err := h.AllBases(ctx)
	return slices.DeleteFunc(all, func(b Base) bool { return !b.complete() }), err
}

// AllBases also returns the bases that lack one of their two objects.
func (h *History) AllBases(ctx context.Context) ([]Base, error) {
	var bases []Base
	for o, err := range h.store.List(ctx, h.prefix+baseDir, "") {
		if err != nil {
			return nil, err
		}
		parsed, suffix, ours := h.parseBaseName(o.Name)
		if !ours {
			continue
		}
		if len(bases) == 0 || bases[len(bases)-1].stem != parsed.stem {
			bases = append(bases, parsed)
		}
		if b := &bases[len(bases)-1]; suffix == manifestSuffix {
			b.hasManifest, b.Stored, b.manifestSize = true, o.Modified, o.Size
		} else { // if an operator left a decrypted copy here, the original sorts last and replaces it
			b.Name, b.Size, b.Encrypted = o.Name, o.Size, suffix != baseSuffix
		}
	}
	return bases, nil
}

// PutBase streams content, the backup file of state, into the store, and completes it with a
// manifest.
func (h *History) PutBase(ctx context.Context, state *fsm.State, now time.Time, content io.Reader) (Base, error) {
	return h.PutBaseFor(ctx, "", state, now, content)
}

// PutBaseFor is like PutBase, and sets Manifest.Recipients and Manifest.Parts.
func (h *History) PutBaseFor(ctx context.Context, recipients string, state *fsm.State, now time.Time, content io.Reader,
	parts ...Part) (_ Base, err error) {
	b := Base{Index: state.Index(), Time: wallTime(uint64(max(0, now.UnixMilli()))),
		Encrypted: len(h.recipients) > 0, hasManifest: true}
	b.stem = h.baseStem(b.Index, b.Time, rand.Uint32())
	b.Name = b.stem + suffix(baseSuffix, b.Encrypted)
	var sum string
	if b.Size, sum, err = h.putFile(ctx, b.Name, content); err != nil {
		return Base{}, err
	}
	if err := h.requireParts(ctx, parts); err != nil { // another node may have pruned one meanwhile
		return Base{}, err
	}
	m := Manifest{Cluster: hex.EncodeToString(h.cluster[:]), ClusterName: state.ClusterName(), Index: b.Index, Term: state.Term(),
		Time: wallTime(state.EntryWall()), Revision: state.Revision(), Digest: state.Digest(),
		FeatureLevel: state.Level(), SHA256: sum, Recipients: recipients, Parts: parts}
	if old := state.Predecessors(); len(old) > 0 {
		m.Predecessor = hex.EncodeToString(old[len(old)-1].Cluster[:])
	}
	object, err := wrapJSON(manifestKind, m)
	if err != nil {
		return Base{}, err
	}
	b.manifestSize = int64(len(object))
	return b, h.store.Put(ctx, b.ManifestName(), bytes.NewReader(object))
}

// Manifest reads the manifest of a base.
func (h *History) Manifest(ctx context.Context, b Base) (m Manifest, err error) {
	name := b.ManifestName()
	if err := h.readJSON(ctx, name, manifestKind, &m); err != nil {
		return m, err
	}
	if m.Cluster+"/" != h.prefix || m.Index != b.Index {
		return m, corrupt(name, "its name does not match its content, index %d of cluster %s", m.Index, m.Cluster)
	}
	return m, nil
}

// ReadBase passes the decrypted backup file to read, and verifies the stored bytes against the
// manifest. A failure of the store takes precedence over the error that it causes in read.
func (h *History) ReadBase(ctx context.Context, b Base, m Manifest, keys Keys, read func(io.Reader) error) error {
	return h.readFile(ctx, b.file(m), keys, read)
}

func (b Base) file(m Manifest) file { return file{b.Name, m.SHA256, b.Encrypted} }
