package archive

import (
	"math"
	"runtime"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

const (
	// The cache must hold Pebble's Bloom filters and block indexes for generation 0. Otherwise every
	// new message causes disk reads.
	cacheBytesPer10Records = 25
	minCacheBytes          = 64 << 20
	maxCacheBytes          = min(64<<30, math.MaxInt/2)
	// Pebble splits the cache into 4 shards per CPU, and a table's Bloom filter must fit into one
	// shard.
	minCacheBytesPerCPU = 4 << 20

	// Each database takes the size of its unused memtable from the cache.
	memTableBytes = 256 << 10

	minOpenFiles = 256
)

// caches holds the blocks and open files of all generations. It is set up on first use.
type caches struct {
	mu        sync.Mutex
	blocks    *pebble.Cache
	files     *pebble.FileCache
	size      uint64
	unreserve func()
}

// attach makes a database use the caches.
func (c *caches) attach(o *pebble.Options, maxOpenFiles int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.blocks == nil {
		c.blocks, c.unreserve = pebble.NewCache(maxCacheBytes), func() {}
		c.files = pebble.NewFileCache(runtime.GOMAXPROCS(0), pebble.FileCacheSize(max(maxOpenFiles, minOpenFiles)))
		c.reserve(0, 1)
	}
	o.Cache, o.FileCache = c.blocks, c.files
}

// resize sets the effective cache size for the number of records in generation 0.
func (c *caches) resize(records uint64, databases int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.blocks != nil {
		c.reserve(records, databases)
	}
}

// reserve blocks the part of the cache that is not needed, because Pebble cannot resize a cache.
func (c *caches) reserve(records uint64, databases int) {
	minSize := max(minCacheBytes, uint64(runtime.GOMAXPROCS(0))*minCacheBytesPerCPU)
	size := min(max(minSize, records/10*cacheBytesPer10Records>>20<<20)+uint64(databases)*memTableBytes, maxCacheBytes)
	if size != c.size {
		c.unreserve()
		c.size, c.unreserve = size, c.blocks.Reserve(int(maxCacheBytes-size))
	}
}

func (c *caches) close() {
	if c.blocks != nil {
		c.files.Unref()
		c.blocks.Unref()
	}
}
