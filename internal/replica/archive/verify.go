package archive

import (
	"bytes"
	"errors"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// verifier checks that a generation's rows are in its index and filter. It skips the rows that may
// change meanwhile: those that the oldest extent makes obsolete, and those from a cluster time on.
type verifier struct {
	catalog *catalog
	g       *generation
	oldest  inbox.Extent
	before  uint64
	pace    func(int) error

	rowSum uint64
	// consumer is that of the previous key. from holds the first needed times of its two queues.
	consumer []byte
	from     map[inbox.State]uint64
	scratch  []byte
}

func (c *catalog) verifySealed(g *generation, pace func(int) error) error {
	v := &verifier{catalog: c, g: g, oldest: inbox.NewExtent(), before: endOfTime, pace: pace}
	if err := v.run(); err != nil {
		return err
	}
	if v.rowSum != g.seal.rowSum {
		return corrupt("the rows in %s do not match their seal", g.dir)
	}
	return nil
}

// run compares the expected and actual sums of index key hashes, which needs only sequential reads.
// The sums can also differ when messages share an index entry, so it confirms a mismatch by looking
// up each row.
func (v *verifier) run() error {
	var expected, found uint64
	err := v.eachRow(func(key rowKey, value []byte) error {
		v.scratch = append(append(v.scratch[:0], key...), value...)
		v.rowSum += xxhash.Sum64(v.scratch)
		expected += xxhash.Sum64(key.appendIndexKey(v.scratch[:0]))
		return nil
	})
	if err != nil {
		return err
	}
	err = v.each(indexTag, func(key, _ []byte) error {
		state, since, err := parseIndexKey(key)
		if err != nil || !v.selects(key, state, since) {
			return err
		}
		if found += xxhash.Sum64(key); !v.g.mayContain(new(filterKey(key))) {
			return corrupt("a message of consumer %q is missing from the filter of %s", consumerOf(key).Name, v.g.dir)
		}
		return nil
	})
	if err != nil || found == expected {
		return err
	}
	return v.eachRow(v.lookUp)
}

func (v *verifier) lookUp(key rowKey, _ []byte) error {
	_, closer, err := v.g.Get(key.appendIndexKey(v.scratch[:0]))
	if errors.Is(err, pebble.ErrNotFound) {
		return corrupt("message %q of consumer %q is missing from the index", key.message(), key.queue().Name)
	} else if err != nil {
		return err
	}
	return closer.Close()
}

func (v *verifier) selects(key []byte, state inbox.State, since uint64) bool {
	if consumer := key[:consumerBytes(key)]; !bytes.Equal(consumer, v.consumer) {
		v.consumer, v.from = bytes.Clone(consumer), map[inbox.State]uint64{}
		for _, state := range [...]inbox.State{inbox.Completed, inbox.Stale} {
			v.from[state], _ = v.oldest.Obsolete(inbox.Queue{ConsumerKey: consumerOf(key), State: state})
		}
	}
	return since >= v.from[state] && since < v.before
}

func (v *verifier) eachRow(f func(rowKey, []byte) error) error {
	return v.each(rowTag, func(raw, value []byte) error {
		key, err := parseRowKey(raw)
		if err != nil || !v.selects(key, key.state(), key.since()) {
			return err
		}
		return f(key, value)
	})
}

// each calls f for the keys with a tag. It holds no iterator or lock while it pauses.
func (v *verifier) each(tag byte, f func(key, value []byte) error) (err error) {
	for next := []byte{tag}; next != nil && err == nil; {
		var visited int
		err = v.catalog.health.whileOpen(func() (err error) {
			next, visited, err = visitKeys(v.g.database, next, []byte{tag + 1}, f)
			return v.catalog.health.fail(err)
		})
		if err == nil && next != nil {
			err = v.pace(visited)
		}
	}
	return err
}

// visitKeys calls f for a step of keys. It returns the key at which to resume, or nil at the end.
func visitKeys(db *database, from, to []byte, f func(key, value []byte) error) (next []byte, visited int, err error) {
	it, err := db.iterateRows(from, to)
	if err != nil {
		return nil, 0, err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	for size, ok := 0, it.First(); ok && err == nil; ok = it.Next() {
		if visited == scrubStep || size >= checksumStep {
			return bytes.Clone(it.Key()), visited, nil
		}
		var value []byte
		if value, err = it.ValueAndErr(); err == nil {
			visited, size, err = visited+1, size+len(value), f(it.Key(), value)
		}
	}
	return nil, visited, err
}
