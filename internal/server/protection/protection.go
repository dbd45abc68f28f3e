// Package protection persists the cluster's access policy: users, roles and TLS requirements.
//
// A restarted node enforces the persisted policy until it hears from a leader and recovers its
// state.
package protection

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync/atomic"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/sys/durable"
)

// retryMs is the delay, in milliseconds, before retrying a failed write to the policy file.
const retryMs = 10_000

// ErrCorrupt means that the policy file is corrupt.
var ErrCorrupt = errors.New("file is corrupt")

// Policy holds the access rules and security settings of a replicated state.
type Policy struct {
	// Index is the state's last applied log index, and Time is its cluster time in milliseconds.
	Index, Time uint64
	Rules       *access.Rules
	// RequireTLS and ClosedMetrics reflect the cluster settings. ClosedMetrics means that metrics
	// require authentication.
	RequireTLS, ClosedMetrics bool
}

// defaultPolicy is the policy of a new cluster, which allows all requests.
var defaultPolicy = Policy{Rules: &access.Rules{}}

// Of returns the policy of a state.
func Of(s *fsm.State) Policy {
	if !s.Initialized() {
		return defaultPolicy
	}
	settings := s.Settings()
	return Policy{s.Index(), s.Time(), s.Access(), settings[fsm.RequireTLS] == 1, settings[fsm.OpenMetrics] == 0}
}

// Keeper holds and persists the newest policy that a node has applied. It creates no file until the
// policy differs from the default.
type Keeper struct {
	file    string
	newest  atomic.Pointer[Policy]
	retryAt uint64 // cluster time at which to retry a failed write, or 0
}

// NewKeeper returns a Keeper for the given file. It does not read the file; see Load.
func NewKeeper(file string) *Keeper {
	k := &Keeper{file: file}
	k.newest.Store(&defaultPolicy)
	return k
}

// Policy returns the newest policy. The Index and Time fields of the result show approximately when
// the policy last changed. A nil Keeper returns the default policy, which allows all requests.
func (k *Keeper) Policy() Policy {
	if k == nil {
		return defaultPolicy
	}
	return *k.newest.Load()
}

// Load reads the file if it exists. It returns ErrCorrupt or an I/O error on failure.
func (k *Keeper) Load() error {
	b, err := os.ReadFile(k.file)
	if errors.Is(err, fs.ErrNotExist) {
		k.newest.Store(&defaultPolicy)
		return nil
	} else if err != nil {
		return err
	}
	p, ok := decode(b)
	if !ok {
		return fmt.Errorf("%s: %w", k.file, ErrCorrupt)
	}
	k.newest.Store(&p)
	return nil
}

// Note makes p the current policy unless the Keeper has a newer one, and writes the policy to disk
// if it has changed. If the write fails, the policy still applies in this process, and a later call
// retries the write. Note must not be called concurrently.
func (k *Keeper) Note(p Policy) error {
	if changed := k.adopt(p); !changed && (k.retryAt == 0 || p.Time < k.retryAt) {
		return nil
	}
	err := durable.WriteFile(k.file, k.Policy().encode())
	if k.retryAt = 0; err != nil {
		k.retryAt = p.Time + retryMs
	}
	return err
}

func (k *Keeper) adopt(p Policy) (changed bool) {
	current := k.newest.Load()
	sameSettings := p.RequireTLS == current.RequireTLS && p.ClosedMetrics == current.ClosedMetrics
	// Rules are immutable, so comparing pointers is safe.
	if p.Index <= current.Index || (sameSettings && p.Rules == current.Rules) {
		return false
	}
	k.newest.Store(new(p))
	return !sameSettings || !bytes.Equal(p.Rules.Append(nil), current.Rules.Append(nil))
}

// encode returns a checksum followed by the encoded fields.
func (p Policy) encode() []byte {
	b := p.Rules.Append(canon.AppendUint(canon.AppendUint(nil, p.Index), p.Time))
	b = canon.AppendBool(canon.AppendBool(b, p.RequireTLS), p.ClosedMetrics)
	sum := sha256.Sum256(b)
	return append(sum[:], b...)
}

func decode(b []byte) (p Policy, ok bool) {
	if len(b) < sha256.Size || sha256.Sum256(b[sha256.Size:]) != [sha256.Size]byte(b) {
		return p, false
	}
	in := canon.NewReader(b[sha256.Size:])
	p = Policy{in.Uint(), in.Uint(), access.Decode(in), in.Bool(), in.Bool()}
	return p, in.Done() == nil
}
