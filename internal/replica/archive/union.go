package archive

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// The archive is the union of its generations. They overlap after a transfer, which does not affect
// reads: all copies of a row are equal, except that some may have lost their result. Reads prefer
// a copy that has it, because an older state may still need it.

func (c *catalog) findStored(k inbox.Key, hash messageHash, live inbox.Extent) (r *inbox.Record, err error) {
	var orphaned bool
	key := filterKey(appendIndexPrefix(make([]byte, 0, 128), k.ConsumerKey, hash))
	err = c.read(func(list []*generation) error {
		for _, g := range slices.Backward(list) {
			if !g.mayContain(&key) {
				continue
			}
			found, lacksRow, err := g.find(k, hash, live)
			if r, orphaned = cmp.Or(found, r), lacksRow; err != nil || orphaned || (r != nil && !r.ResultGone) {
				return err
			}
		}
		return nil
	})
	switch {
	case err != nil:
		return nil, err
	case !c.exists():
		return nil, corrupt("it does not exist")
	// This also happens when reading a state older than the last cleanup, so the store is not
	// marked as failed.
	case orphaned:
		return nil, corrupt("message %q of consumer %q is in the index but has no row", k.Message, k.Name)
	}
	return r, nil
}

func (c *catalog) readStored(q inbox.Queue, from inbox.Place, before, maxBytes uint64) ([]*inbox.Record, error) {
	return subset{c, func(*generation) bool { return true }}.Read(q, from, before, maxBytes)
}

// subset is an [inbox.Archive] without the buffer, whose Read method sees only some generations.
type subset struct {
	catalog  *catalog
	includes func(*generation) bool
}

func (s subset) Find(k inbox.Key, live inbox.Extent) (*inbox.Record, error) {
	return s.catalog.findStored(k, hashOf(k.Message), live)
}

func (s subset) Read(q inbox.Queue, from inbox.Place, before, maxBytes uint64) (records []*inbox.Record, err error) {
	if from.Since >= before {
		return nil, nil
	}
	err = s.catalog.read(func(list []*generation) error {
		for _, g := range list {
			if !s.includes(g) || (g.seal != nil && !g.seal.mayHave(q, from.Since, before)) {
				continue
			}
			next, err := g.read(q, from, before, maxBytes)
			if err != nil {
				return err
			}
			if len(next) > 0 {
				records = mergePrefixes(records, next, maxBytes)
				before = records[len(records)-1].Since + 1
			}
		}
		return nil
	})
	return records, err
}

func byPlace(a, b *inbox.Record) int {
	return cmp.Or(cmp.Compare(a.Since, b.Since), strings.Compare(a.Message, b.Message))
}

// mergePrefixes merges the first rows of two sources. It stops at the end of either, because that
// source's next row is unknown.
func mergePrefixes(a, b []*inbox.Record, maxBytes uint64) (merged []*inbox.Record) {
	if len(a) == 0 {
		return b
	}
	for size := uint64(0); len(a) > 0 && len(b) > 0; {
		order, next := byPlace(a[0], b[0]), a[0]
		if order > 0 || (order == 0 && next.ResultGone) {
			next = b[0]
		}
		if size += next.Size(); size > maxBytes && len(merged) > 0 {
			break
		}
		if merged = append(merged, next); order <= 0 {
			a = a[1:]
		}
		if order >= 0 {
			b = b[1:]
		}
	}
	return merged
}

// queuesOf returns the queues that have rows in the given generations, in the order of their keys.
func (c *catalog) queuesOf(list []*generation) (queues []inbox.Queue, err error) {
	err = c.health.whileOpen(func() error {
		for _, g := range list {
			it, err := g.NewIter(within(rowTag))
			if err != nil {
				return err
			}
			for ok := it.First(); ok; ok = it.SeekGE(rowsAt(queues[len(queues)-1], endOfTime)) {
				key, err := parseRowKey(it.Key())
				if err != nil {
					return errors.Join(err, it.Close())
				}
				queues = append(queues, key.queue())
			}
			if err := it.Close(); err != nil {
				return err
			}
		}
		return nil
	})
	slices.SortFunc(queues, inKeyOrder)
	return slices.Compact(queues), err
}
