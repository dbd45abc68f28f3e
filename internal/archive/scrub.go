package archive

import (
	"bytes"
	"errors"

	"github.com/cespare/xxhash/v2"

	"github.com/kvonce/kvonce/inbox"
)

// scrubStep is the number of rows or index entries that a scrub reads between calls to its pace
// function.
const scrubStep = 10_000

func (s *pebbleStore) Scrub(live inbox.Extent, pace func(records int) error) (err error) {
	check := &scrub{store: s, live: live, indexed: live.Bound(), pace: pace}
	if b := s.bufferBelow(live.Bound()); b != nil {
		check.indexed = b.from
	}
	live.Queues(inbox.Queue{}, func(q inbox.Queue) bool {
		check.queue = q
		err = check.run()
		return err == nil
	})
	return err
}

type scrub struct {
	store   *pebbleStore
	live    inbox.Extent
	indexed uint64 // records from this cluster time on may be in the buffer
	queue   inbox.Queue
	pace    func(records int) error
	visited int
}

// run verifies one queue. It compares the expected and actual sums of index key hashes, which needs
// only sequential reads. The sums can also differ when messages share an index entry, so it
// confirms a mismatch by looking up each record.
func (s *scrub) run() error {
	// In the queue's oldest millisecond, the index does not show which entries are still live.
	firstTime, _ := s.live.Obsolete(s.queue)
	var expected uint64
	var key []byte
	err := s.eachRecord(func(r *inbox.Record) error {
		if r.Since == firstTime || r.Since >= s.indexed {
			return s.lookUp(r)
		}
		key = appendIndexKey(key[:0], s.queue, hashOf(r.Message), r.Since)
		expected += xxhash.Sum64(key)
		return nil
	})
	if err != nil {
		return err
	}
	if found, err := s.indexSum(firstTime + 1); err != nil || found == expected {
		return err
	}
	return s.eachRecord(s.lookUp)
}

func (s *scrub) eachRecord(f func(*inbox.Record) error) (stopped error) {
	err := s.live.Verify(s.store, s.queue, func(r *inbox.Record) bool {
		s.visited++
		if stopped = f(r); stopped == nil && s.visited%scrubStep == 0 {
			stopped = s.pace(scrubStep)
		}
		return stopped == nil
	})
	return errors.Join(err, stopped)
}

func (s *scrub) lookUp(r *inbox.Record) error {
	found, err := s.store.Find(r.Key, s.live)
	if err == nil && (found == nil || found.Since != r.Since) {
		return corrupt("message %q of consumer %q is missing from the index", r.Message, r.Name)
	}
	return err
}

// indexSum returns the sum of the hashes of the queue's index keys, from the given cluster time up
// to s.indexed.
func (s *scrub) indexSum(from uint64) (sum uint64, err error) {
	if from >= s.indexed { // the database may not exist yet
		return 0, nil
	}
	prefix := appendConsumer(nil, indexTag, s.queue.ConsumerKey)
	add := func(key []byte) error {
		state, since, err := parseIndexSuffix(key[comparer.Split(key):])
		if err == nil && state == s.queue.State && since >= from && since < s.indexed {
			sum += xxhash.Sum64(key)
		}
		return err
	}
	for next := prefix; next != nil && err == nil; {
		err = s.store.read(func(db *database) (err error) {
			next, err = visitIndex(db, prefix, next, add)
			return err
		})
		if err == nil && next != nil {
			err = s.pace(0)
		}
	}
	return sum, err
}

// visitIndex calls f for up to scrubStep index keys that have the given prefix. It returns the key
// at which to resume, or nil at the end.
func visitIndex(db *database, prefix, from []byte, f func(key []byte) error) (next []byte, err error) {
	it, err := db.NewIter(within(indexTag))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	for n, ok := 0, it.SeekGE(from); ok && bytes.HasPrefix(it.Key(), prefix); n, ok = n+1, it.Next() {
		if n == scrubStep {
			return bytes.Clone(it.Key()), nil
		}
		if err := f(it.Key()); err != nil {
			return nil, err
		}
	}
	return nil, nil
}
