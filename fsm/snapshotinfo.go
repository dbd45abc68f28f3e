package fsm

import (
	"io"

	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/internal/state/cow"
	"github.com/kvonce/kvonce/registry"
)

// Contents summarizes a snapshot.
type Contents struct {
	ClusterName string
	Incarnation Incarnation
	// Index and Term identify the last entry in the snapshot.
	Index, Term uint64
	// Time is the cluster time, and Wall is the highest wall time of any leader. Both are in
	// milliseconds.
	Time, Wall uint64
	// Revision is the key space revision, and Level is the feature level.
	Revision, Level uint64
	// The number of records of each kind. The Requests field counts the stored HTTP requests that
	// had an Idempotency-Key.
	Keys, Clients, Messages, Requests, DeadLetters uint64
	// Digest covers the whole state. DataDigest covers only keys and inbox data, so it stays the
	// same when the snapshot is restored into another cluster.
	Digest, DataDigest uint64
}

// ReadContents summarizes a snapshot and verifies its checksum and digest. It streams the records
// instead of loading them into memory.
func ReadContents(r io.Reader) (*Contents, error) {
	c, s := &Contents{}, New()
	head := func(b []byte) error {
		err := s.loadHead(b)
		c.Digest = cow.Hash(kindHead, s.appendHead(nil))
		return err
	}
	if err := readRecords(r, head, c.count, func() (uint64, error) { return c.Digest, nil }); err != nil {
		return nil, err
	}
	c.ClusterName, c.Incarnation, c.Index, c.Term = s.clusterName, s.incarnation, s.index, s.term
	c.Time, c.Wall, c.Revision, c.Level = s.time, s.wall, s.keys.revision, s.Level()
	return c, nil
}

func (c *Contents) count(kind byte, b []byte) error {
	hash := digestOf(kind, b)
	c.Digest += hash
	switch kind {
	case registry.KindClient:
		c.Clients++
	case kindKey:
		c.Keys++
		c.DataDigest += hash
	case inbox.KindBound, inbox.KindSegment:
		return errNeedsArchive
	case inbox.KindRecord, inbox.KindFinished:
		if len(b) > 0 && inbox.Scope(b[0]) == inbox.ScopeHTTP {
			c.Requests++
		} else {
			c.Messages++
		}
		c.DataDigest += hash
	case inbox.KindDeadLetter:
		c.DeadLetters++
		c.DataDigest += hash
	case inbox.KindConsumer, inbox.KindEntity, inbox.KindStop:
		c.DataDigest += hash
	}
	return nil
}
