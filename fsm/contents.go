package fsm

import (
	"io"

	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/internal/cow"
	"github.com/kvonce/kvonce/registry"
)

// Contents says what a snapshot holds.
type Contents struct {
	ClusterName string
	Incarnation Incarnation
	// Index and Term are those of the last entry that it contains.
	Index, Term uint64
	// Time is cluster time and Wall the highest wall time of a leader, in milliseconds.
	Time, Wall uint64
	// Revision and Level are those of the key space and of the features.
	Revision, Level uint64
	// Requests are the keyed requests over HTTP whose answers are kept.
	Keys, Clients, Messages, Requests, DeadLetters uint64
	// Digest is that of the state. DataDigest is that of keys, messages and dead letters alone: it stays the same in another cluster.
	Digest, DataDigest uint64
}

// ReadContents reads a snapshot to its end, compares checksum and digest, and counts. It needs no memory for the records.
func ReadContents(r io.Reader) (*Contents, error) {
	c, s := &Contents{}, New()
	head := func(b []byte) error {
		err := s.loadHead(b)
		c.Digest = cow.Hash(kindHead, s.appendHead(nil))
		return err
	}
	if err := readRecords(r, head, c.count, func() uint64 { return c.Digest }); err != nil {
		return nil, err
	}
	c.ClusterName, c.Incarnation, c.Index, c.Term = s.clusterName, s.incarnation, s.index, s.term
	c.Time, c.Wall, c.Revision, c.Level = s.time, s.wall, s.keys.revision, s.Level()
	return c, nil
}

func (c *Contents) count(kind byte, b []byte) error {
	hash := cow.Hash(kind, b)
	c.Digest += hash
	switch kind {
	case registry.KindClient:
		c.Clients++
	case kindKey:
		c.Keys++
		c.DataDigest += hash
	case inbox.KindRecord:
		if len(b) > 0 && inbox.Scope(b[0]) == inbox.ScopeHTTP {
			c.Requests++
		} else {
			c.Messages++
		}
		c.DataDigest += hash
	case inbox.KindDeadLetter:
		c.DeadLetters++
		c.DataDigest += hash
	case inbox.KindConsumer, inbox.KindEntity:
		c.DataDigest += hash
	}
	return nil
}
