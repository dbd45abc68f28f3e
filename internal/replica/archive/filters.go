package archive

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvonce/kvonce/internal/replica/archive/filter"
)

// filterStep is how many keys are added to a filter before waiting lookups may proceed.
const filterStep = 1024

// FilterBytes returns how much of this process's heap holds the filters of generations.
func FilterBytes() uint64 { return filter.AllocatedBytes() }

// filterKey returns the filter key for an index key or its prefix. It keeps the order of the hashes,
// so that a pass over the index visits the filter sequentially.
func filterKey(indexKey []byte) filter.Key {
	n := consumerBytes(indexKey)
	return filter.KeyOf(xxhash.Sum64(indexKey[:n]) + binary.BigEndian.Uint64(indexKey[n:]))
}

func (g *generation) mayContain(k *filter.Key) bool {
	f := g.filter.Load()
	if g.seal != nil {
		return f.MayContain(k)
	}
	g.adding.RLock()
	defer g.adding.RUnlock()
	return f == nil || f.MayContain(k)
}

// addToFilter must be called before the rows are ingested.
func (g *generation) addToFilter(keys *keyList) {
	f := g.filter.Load()
	if f == nil {
		return
	}
	for step := range slices.Chunk(keys.spans, filterStep) {
		g.adding.Lock()
		for _, span := range step {
			f.Add(new(filterKey(keys.at(span))))
		}
		g.adding.Unlock()
	}
}

func (g *generation) filterOfIndex(capacity uint64) (*filter.Filter, error) {
	it, err := g.NewIter(within(indexTag))
	if err != nil {
		return nil, err
	}
	f := filter.New(capacity)
	for ok := it.First(); ok; ok = it.Next() {
		if _, _, err := parseIndexKey(it.Key()); err != nil {
			return nil, errors.Join(err, it.Close())
		}
		f.Add(new(filterKey(it.Key())))
	}
	return f, it.Close()
}

func (l *seal) matches(f *filter.Filter) bool {
	sum := xxhash.New()
	return f.Save(sum) == nil && sum.Sum64() == l.filter.sum
}

// loadFilter reads a sealed generation's filter, or rebuilds it if its file is corrupt.
func (c *catalog) loadFilter(g *generation) error {
	f, path := filter.New(g.seal.total.Records), c.disk.PathJoin(g.dir, filterFile)
	err := c.disk.withFile(path, func(file vfs.File) error { return f.Load(fromStart(file)) })
	if err != nil || !g.seal.matches(f) {
		return c.rebuildFilter(g)
	}
	g.filter.Store(f)
	return nil
}

// checkFilter rebuilds a sealed generation's filter if it is corrupt in memory or on disk.
func (c *catalog) checkFilter(g *generation) error {
	g.repairing.Lock()
	defer g.repairing.Unlock()
	if g.seal.matches(g.filter.Load()) && c.disk.checkFile(g, g.seal.filter, noPause) == nil {
		return nil
	}
	return c.health.whileOpen(func() error { return c.health.fail(c.rebuildFilter(g)) })
}

func (c *catalog) rebuildFilter(g *generation) error {
	c.options.Log.Warn("rebuilding a corrupt filter of the archive; check this node's disk and memory", "directory", g.dir)
	f, err := g.filterOfIndex(g.seal.total.Records)
	if err != nil {
		return err
	}
	if !g.seal.matches(f) {
		return corrupt("the index in %s does not match its seal", g.dir)
	}
	g.filter.Store(f)
	if err := c.disk.replaceFile(c.disk.PathJoin(g.dir, filterFile), f.Save); err != nil {
		c.options.Log.Warn("cannot save the rebuilt filter", "directory", g.dir, "error", err)
	}
	return nil
}
