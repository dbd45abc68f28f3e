package cow

import "slices"

const (
	// hashBits is how many bits of a hash each level of a HashTable uses.
	hashBits = 4
	// bucketSize is the number of records above which a bucket is split.
	bucketSize = 16
)

// HashTable is an unordered map with a digest. With many records it is several times faster than a
// Table, which must read a record for every comparison. It has the same concurrency rules.
type HashTable[K comparable, R Record] interface {
	// Copy returns an independent table with the same records, in O(1).
	Copy() HashTable[K, R]
	// Set stores a record, and returns the one that it replaced.
	Set(rec R) (old R, replaced bool)
	// Delete removes a record and returns it.
	Delete(key K) (old R, found bool)
	// Get returns the record at key.
	Get(key K) (R, bool)
	// All returns the records, in an order that must not affect any output.
	All() []R
	// Sum returns the digest, which equals the digest of a Table with the same kind and records.
	Sum() uint64
}

// hashTable is a trie over the hashes of the keys, with small buckets as its leaves.
type hashTable[K comparable, R Record] struct {
	keyOf   func(R) K
	hash    func(K) uint64
	kind    byte
	root    *trie[R]
	owner   *owner // marks the nodes that are not shared with a copy; nil if all nodes are shared
	len     int
	sum     uint64
	scratch []byte
}

// trie has either children or a bucket. A nil trie is empty.
type trie[R Record] struct {
	owner    *owner
	children *[1 << hashBits]*trie[R]
	bucket   []hashed[R]
}

type hashed[R Record] struct {
	keyHash, digest uint64
	rec             R
}

// NewHashTable returns an empty table. The kind has the same meaning as in NewTable. If callers
// choose the keys, they must be unable to make many hashes equal.
func NewHashTable[K comparable, R Record](kind byte, keyOf func(R) K, hash func(K) uint64) HashTable[K, R] {
	return &hashTable[K, R]{keyOf: keyOf, hash: hash, kind: kind}
}

func (t *hashTable[K, R]) Copy() HashTable[K, R] {
	t.owner = nil
	c := *t
	c.scratch = nil
	return &c
}

func (t *hashTable[K, R]) Sum() uint64 { return t.sum }

// digit returns the part of a hash that selects a child at the given depth.
func digit(hash uint64, depth int) uint64 { return hash << (depth * hashBits) >> (64 - hashBits) }

// find returns the position of a key in a bucket, or -1.
func (t *hashTable[K, R]) find(bucket []hashed[R], hash uint64, key K) int {
	for i := range bucket {
		if bucket[i].keyHash == hash && t.keyOf(bucket[i].rec) == key {
			return i
		}
	}
	return -1
}

func (t *hashTable[K, R]) Get(key K) (rec R, found bool) {
	if t.root == nil { // hashing is the main cost
		return rec, false
	}
	n, hash := t.root, t.hash(key)
	for depth := 0; n != nil && n.children != nil; depth++ {
		n = n.children[digit(hash, depth)]
	}
	if n != nil {
		if i := t.find(n.bucket, hash, key); i >= 0 {
			return n.bucket[i].rec, true
		}
	}
	return rec, false
}

// own makes the node at a link one that the table may modify, and returns it.
func (t *hashTable[K, R]) own(link **trie[R]) *trie[R] {
	if t.owner == nil {
		t.owner = new(owner)
	}
	switch n := *link; {
	case n == nil:
		*link = &trie[R]{owner: t.owner}
	case n.owner == t.owner:
	case n.children != nil:
		*link = &trie[R]{owner: t.owner, children: new(*n.children)}
	default:
		*link = &trie[R]{owner: t.owner, bucket: append(make([]hashed[R], 0, len(n.bucket)+1), n.bucket...)}
	}
	return *link
}

func (t *hashTable[K, R]) Set(rec R) (old R, replaced bool) {
	key := t.keyOf(rec)
	t.scratch = rec.Append(t.scratch[:0])
	e := hashed[R]{t.hash(key), Hash(t.kind, t.scratch), rec}
	n, depth := t.own(&t.root), 0
	for ; n.children != nil; depth++ {
		n = t.own(&n.children[digit(e.keyHash, depth)])
	}
	t.sum += e.digest
	if i := t.find(n.bucket, e.keyHash, key); i >= 0 {
		t.sum -= n.bucket[i].digest
		old, n.bucket[i] = n.bucket[i].rec, e
		return old, true
	}
	t.len++
	if n.bucket = append(n.bucket, e); len(n.bucket) > bucketSize && depth < 64/hashBits {
		t.split(n, depth)
	}
	return old, false
}

// split distributes a bucket over new children.
func (t *hashTable[K, R]) split(n *trie[R], depth int) {
	n.children = new([1 << hashBits]*trie[R])
	for _, e := range n.bucket {
		child := t.own(&n.children[digit(e.keyHash, depth)])
		child.bucket = append(child.bucket, e)
	}
	n.bucket = nil
}

func (t *hashTable[K, R]) Delete(key K) (old R, found bool) {
	return t.delete(&t.root, 0, t.hash(key), key)
}

// delete removes a record from the trie at a link, and the trie itself if that leaves it empty.
func (t *hashTable[K, R]) delete(link **trie[R], depth int, hash uint64, key K) (old R, found bool) {
	if *link == nil {
		return old, false
	}
	n := t.own(link)
	if n.children != nil {
		next := &n.children[digit(hash, depth)]
		if old, found = t.delete(next, depth+1, hash, key); *next == nil && *n.children == [1 << hashBits]*trie[R]{} {
			*link = nil
		}
		return old, found
	}
	i := t.find(n.bucket, hash, key)
	if i < 0 {
		return old, false
	}
	old, t.sum, t.len = n.bucket[i].rec, t.sum-n.bucket[i].digest, t.len-1
	if n.bucket = slices.Delete(n.bucket, i, i+1); len(n.bucket) == 0 {
		*link = nil
	}
	return old, true
}

func (t *hashTable[K, R]) All() []R { return t.root.appendTo(make([]R, 0, t.len)) }

func (n *trie[R]) appendTo(records []R) []R {
	switch {
	case n == nil:
	case n.children == nil:
		for _, e := range n.bucket {
			records = append(records, e.rec)
		}
	default:
		for _, child := range n.children {
			records = child.appendTo(records)
		}
	}
	return records
}
