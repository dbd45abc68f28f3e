package replica

import (
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

// crcMismatch is the text of the untyped error that Raft's file store returns for a corrupt
// snapshot.
const crcMismatch = "CRC mismatch"

// watchedSnapshots stops a running node if its snapshot turns out to be corrupt. Otherwise Raft
// would log the error and retry forever, and a follower that needs the snapshot could never catch
// up.
type watchedSnapshots struct {
	raft.SnapshotStore
	fatal func(error)
	once  sync.Once
}

// Open implements raft.SnapshotStore.
func (s *watchedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, content, err := s.SnapshotStore.Open(id)
	if err != nil && err.Error() == crcMismatch {
		s.stop(&raftguard.CorruptionError{What: "snapshot " + id, Why: "checksum mismatch"})
	}
	return meta, content, err
}

// List implements raft.SnapshotStore.
func (s *watchedSnapshots) List() ([]*raft.SnapshotMeta, error) {
	list, err := s.SnapshotStore.List()
	if _, ok := errors.AsType[*raftguard.CorruptionError](err); ok || errors.Is(err, raftguard.ErrUnreadableSnapshot) {
		// Do not wrap the error, so that it is not treated as corruption. A transient read error
		// can also hide a snapshot, so the checks at the next startup decide whether the snapshot
		// is corrupt.
		s.stop(fmt.Errorf("%v; restart the node to verify its snapshots", err))
	}
	return list, err
}

func (s *watchedSnapshots) stop(err error) { s.once.Do(func() { s.fatal(err) }) }

// snapshotReadFailure classifies an error from reading a snapshot. It distinguishes I/O errors,
// which a restart may fix, from corrupt content.
func snapshotReadFailure(err error) error {
	if raftguard.IsSystemError(err) {
		return fmt.Errorf("%w; restart the node to verify its snapshots", err)
	}
	return Unrecoverable("cannot read the newest snapshot (%w): %s", err, CorruptionAdvice)
}
