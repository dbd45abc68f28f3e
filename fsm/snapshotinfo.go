package fsm

import (
	"io"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/cow"
	"github.com/kvonce/kvonce/registry"
)

// Contents summarizes a snapshot.
type Contents struct {
	ClusterName string
	ClusterID   ID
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
	contents := &Contents{}
	head := New() // This state receives only the head record.
	loadHead := func(b []byte) error {
		err := head.loadHead(b)
		contents.Digest = cow.Hash(kindHead, head.appendHead(nil))
		return err
	}
	finish := func() (uint64, error) { return contents.Digest, nil }
	if err := readRecords(r, loadHead, contents.count, finish); err != nil {
		return nil, err
	}
	contents.ClusterName = head.clusterName
	contents.ClusterID = head.clusterID
	contents.Index, contents.Term = head.index, head.term
	contents.Time = head.time
	contents.Wall = head.wall
	contents.Revision = head.keys.revision
	contents.Level = head.Level()
	return contents, nil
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
