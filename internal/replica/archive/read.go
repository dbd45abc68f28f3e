package archive

import (
	"errors"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvonce/kvonce/fsm/inbox"
)

func (g *generation) find(k inbox.Key, hash messageHash, live inbox.Extent) (r *inbox.Record, orphaned bool, err error) {
	l, err := g.lookups.get(g.database)
	if err != nil {
		return nil, false, err
	}
	r, orphaned, err = l.find(g.database, k, hash, live)
	return r, orphaned, errors.Join(err, g.lookups.put(l, err == nil))
}

// lookup is an iterator over the index, with a buffer for keys.
type lookup struct {
	index *pebble.Iterator
	key   []byte
	epoch uint64
}

func (l *lookup) find(db *database, k inbox.Key, hash messageHash,
	live inbox.Extent) (r *inbox.Record, orphaned bool, err error) {
	l.key = appendIndexPrefix(l.key[:0], k.ConsumerKey, hash)
	for ok := l.index.SeekPrefixGE(l.key); ok; ok = l.index.Next() {
		state, since, err := parseIndexSuffix(l.index.Key()[len(l.key):])
		if err != nil {
			return nil, false, err
		}
		q, place := inbox.Queue{ConsumerKey: k.ConsumerKey, State: state}, inbox.Place{Since: since, Message: k.Message}
		if !live.Contains(q, place) {
			continue
		}
		if r, err := getRow(db, q, place); r != nil || err != nil {
			return r, false, err
		}
		if collision, err := hasRowWithHash(db, q, since, hash); !collision {
			return nil, true, err
		}
	}
	return nil, false, l.index.Error()
}

func getRow(db *database, q inbox.Queue, p inbox.Place) (*inbox.Record, error) {
	key := rowKey(appendRowKey(nil, q, p))
	value, closer, err := db.getRow(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	r, err := key.decode(q, value)
	return r, errors.Join(err, closer.Close())
}

// hasRowWithHash reports whether the queue has a row with the given timestamp and message key hash.
// It is used to distinguish a hash collision from an orphaned index entry.
func hasRowWithHash(db *database, q inbox.Queue, since uint64, hash messageHash) (found bool, err error) {
	err = eachRow(db, rowsAt(q, since), rowsAt(q, since+1), func(key rowKey, _ *pebble.Iterator) (bool, error) {
		found = hashOf(key.message()) == hash
		return !found, nil
	})
	return found, err
}

// eachRow calls f for each row in [from, to) until f returns false or an error.
func eachRow(db *database, from, to []byte, f func(rowKey, *pebble.Iterator) (bool, error)) (err error) {
	it, err := db.iterateRows(from, to)
	if err != nil {
		return err
	}
	// The error from Close includes any error that ended the iteration.
	defer func() { err = errors.Join(err, it.Close()) }()
	for ok := it.First(); ok; ok = it.Next() {
		key, err := parseRowKey(it.Key())
		if err != nil {
			return err
		}
		if more, err := f(key, it); err != nil || !more {
			return err
		}
	}
	return nil
}

func decodeCurrent(q inbox.Queue, it *pebble.Iterator) (*inbox.Record, error) {
	value, err := it.ValueAndErr()
	if err != nil {
		return nil, err
	}
	return rowKey(it.Key()).decode(q, value)
}

// read is like [inbox.Archive.Read].
func (db *database) read(q inbox.Queue, from inbox.Place, before, maxBytes uint64) (records []*inbox.Record, err error) {
	var size uint64
	err = eachRow(db, appendRowKey(nil, q, from), rowsAt(q, before), func(_ rowKey, it *pebble.Iterator) (bool, error) {
		r, err := decodeCurrent(q, it)
		if err != nil {
			return false, err
		}
		if size += r.Size(); size <= maxBytes || len(records) == 0 {
			records = append(records, r)
		}
		return size < maxBytes, nil
	})
	return records, err
}

// lookupCache keeps one idle iterator, because creating an iterator costs more than a lookup that
// finds nothing. An iterator does not see later writes, so each write starts a new epoch.
type lookupCache struct {
	mu    sync.Mutex
	idle  *lookup
	epoch uint64
}

func (c *lookupCache) get(db *database) (*lookup, error) {
	c.mu.Lock()
	l, epoch := c.idle, c.epoch
	c.idle = nil
	c.mu.Unlock()
	if l != nil {
		return l, nil
	}
	options := within(indexTag)
	options.UseL6Filters = true // most lookups find nothing
	it, err := db.NewIter(options)
	return &lookup{index: it, epoch: epoch}, err
}

func (c *lookupCache) put(l *lookup, reusable bool) error {
	c.mu.Lock()
	keep := reusable && c.idle == nil && l.epoch == c.epoch
	if keep {
		c.idle = l
	}
	c.mu.Unlock()
	if keep {
		return nil
	}
	return l.index.Close()
}

func (c *lookupCache) invalidate() {
	c.mu.Lock()
	l := c.idle
	c.idle = nil
	c.epoch++
	c.mu.Unlock()
	if l != nil {
		_ = l.index.Close() // only error-free iterators are cached
	}
}
