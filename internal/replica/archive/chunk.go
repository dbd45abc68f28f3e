package archive

import (
	"errors"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
)

const chunkVersion = 1

// chunk is one request of a transfer. Its encoding ends with a checksum.
type chunk struct {
	// These fields identify the snapshot that is being transferred.
	cluster      [16]byte
	index, bound uint64
	// wanted is the position that the follower requested in its last response. The records continue
	// from that position.
	wanted  progress
	last    bool // no more records remain in the requested time range
	count   int
	records []byte // length-prefixed records
}

// fill reads the next records that the follower needs into the chunk.
func (c *chunk) fill(a inbox.Archive, live inbox.Extent, maxBytes int) (err error) {
	c.records, c.count, c.last = c.records[:0], 0, true
	live.Queues(c.wanted.queue, func(q inbox.Queue) bool {
		from := inbox.Place{Since: c.wanted.from}
		if q == c.wanted.queue && c.wanted.next.Since >= from.Since {
			from = c.wanted.next
		}
		err = live.Scan(a, q, from, func(r *inbox.Record) bool {
			if r.Since >= c.wanted.to {
				return false
			}
			c.add(r)
			c.last = len(c.records) < maxBytes
			return c.last
		})
		return err == nil && c.last
	})
	return err
}

func (c *chunk) add(r *inbox.Record) {
	c.records, c.count = canon.AppendPrefixed(c.records, r.Append), c.count+1
}

func (c *chunk) encode() []byte {
	b := append(make([]byte, 0, len(c.records)+256), chunkVersion)
	b = canon.AppendUint(canon.AppendUint(append(b, c.cluster[:]...), c.index), c.bound)
	b = canon.AppendBool(c.wanted.append(b), c.last)
	return appendChecksum(append(canon.AppendUint(b, uint64(c.count)), c.records...))
}

func decodeChunk(request []byte) (c chunk, records []*inbox.Record, err error) {
	in := openChecked(request, chunkVersion)
	copy(c.cluster[:], in.Fixed(len(c.cluster)))
	c.index, c.bound, c.wanted, c.last = in.Uint(), in.Uint(), decodeProgress(in), in.Bool()
	var previous *inbox.Record
	records = canon.ReadList(in, in.Len(), func(in *canon.Reader) *inbox.Record {
		r, err := inbox.DecodeFinished(in.Bytes(uint64(in.Len())))
		switch {
		case err != nil:
			in.Fail(err)
		case r.Since < c.wanted.from, r.Since >= c.wanted.to, previous != nil && !previous.Precedes(r):
			in.Fail(errors.New("a record is out of order or outside the requested range"))
		}
		previous = r
		return r
	})
	return c, records, in.Done()
}
