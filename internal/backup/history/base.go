package history

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"hash"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"filippo.io/age"

	"github.com/kvonce/kvonce/fsm"
)

const maxManifestBytes = 64 << 10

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

// PutBaseFor is like PutBase, and sets Manifest.Recipients.
func (h *History) PutBaseFor(ctx context.Context, recipients string, state *fsm.State, now time.Time, content io.Reader) (_ Base, err error) {
	b := Base{Index: state.Index(), Time: wallTime(uint64(max(0, now.UnixMilli()))),
		Encrypted: len(h.recipients) > 0, hasManifest: true}
	b.stem = h.baseStem(b.Index, b.Time, rand.Uint32())
	b.Name = b.stem + suffix(baseSuffix, b.Encrypted)
	if b.Encrypted {
		if content, err = age.EncryptReader(content, h.recipients...); err != nil {
			return Base{}, err
		}
	}
	stored := newSummingReader(content)
	if err := h.store.Put(ctx, b.Name, stored); err != nil {
		return Base{}, err
	}
	b.Size = stored.size
	m := Manifest{Cluster: hex.EncodeToString(h.cluster[:]), ClusterName: state.ClusterName(), Index: b.Index, Term: state.Term(),
		Time: wallTime(state.EntryWall()), Revision: state.Revision(), Digest: state.Digest(),
		FeatureLevel: state.Level(), SHA256: stored.sum(), Recipients: recipients}
	if old := state.Replaced(); len(old) > 0 {
		m.Predecessor = hex.EncodeToString(old[len(old)-1].Cluster[:])
	}
	text, err := json.Marshal(m)
	if err != nil {
		return Base{}, err
	}
	object := append(header(manifestKind), text...)
	b.manifestSize = int64(len(object) + trailerBytes)
	return b, h.store.Put(ctx, b.ManifestName(), bytes.NewReader(append(object, trailer(object)...)))
}

// Manifest reads the manifest of a base.
func (h *History) Manifest(ctx context.Context, b Base) (m Manifest, err error) {
	name := b.ManifestName()
	object, err := h.readAll(ctx, name, maxManifestBytes)
	if err != nil {
		return m, err
	}
	body, err := unwrap(name, manifestKind, object)
	if err != nil {
		return m, err
	}
	if err := json.Unmarshal(body, &m); err != nil {
		return m, corrupt(name, "%v", err)
	}
	if m.Cluster+"/" != h.prefix || m.Index != b.Index {
		return m, corrupt(name, "its name does not match its content, index %d of cluster %s", m.Index, m.Cluster)
	}
	return m, nil
}

// ReadBase passes the decrypted backup file to read, and verifies the stored bytes against the
// manifest. A failure of the store takes precedence over the error that it causes in read.
func (h *History) ReadBase(ctx context.Context, b Base, m Manifest, keys Keys, read func(io.Reader) error) error {
	return h.readStored(ctx, b, m, func(stored io.Reader) error {
		if !b.Encrypted {
			return read(stored)
		}
		plain, err := keys.decrypt(b.Name, stored)
		if err != nil {
			return err
		}
		return read(&decryptingReader{plain, b.Name})
	})
}

// decryptingReader reports a failure to decrypt as corruption.
type decryptingReader struct {
	plain io.Reader
	name  string
}

func (d *decryptingReader) Read(b []byte) (int, error) {
	n, err := d.plain.Read(b)
	if err != nil && err != io.EOF {
		err = corrupt(d.name, "%v", err)
	}
	return n, err
}

func (h *History) readStored(ctx context.Context, b Base, m Manifest, read func(io.Reader) error) error {
	r, err := h.store.Get(ctx, b.Name)
	if err != nil {
		return err
	}
	defer r.Close()
	stored := newSummingReader(r)
	if err = read(stored); err == nil {
		_, err = io.Copy(io.Discard, stored)
	}
	switch {
	case stored.err != nil:
		return stored.err
	case err == nil && stored.sum() != m.SHA256:
		return corrupt(b.Name, "its checksum differs from the manifest's")
	}
	return err
}

// summingReader counts and hashes the bytes that pass through it, and keeps its source's error.
type summingReader struct {
	source io.Reader
	hash   hash.Hash
	size   int64
	err    error
}

func newSummingReader(source io.Reader) *summingReader {
	return &summingReader{source: source, hash: sha256.New()}
}

func (s *summingReader) Read(b []byte) (int, error) {
	n, err := s.source.Read(b)
	_, _ = s.hash.Write(b[:n]) // never fails
	s.size += int64(n)
	if err != nil && !errors.Is(err, io.EOF) {
		s.err = err
	}
	return n, err
}

func (s *summingReader) sum() string { return hex.EncodeToString(s.hash.Sum(nil)) }
