package boltfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"io"
)

// Constants of the bbolt file format, version 2 (see go.etcd.io/bbolt/internal/common). Integers
// use the machine's native byte order.
const (
	pageHeader  = 16 // bytes: id 8, flags 2, count 2, overflow 4
	pageElement = 16
	pageBranch  = 0x01
	pageLeaf    = 0x02
	pageMeta    = 0x04
	pageFree    = 0x10
	noFreeList  = 1<<64 - 1 // the page ID of a free list that is not stored
	leafBucket  = 0x01
	bucketSize  = 16 // bytes: root 8, sequence 8
	metaSize    = 64
	metaMagic   = 0xED0CDAED
	metaVersion = 2
	// maxTreeDepth exceeds the depth of any valid tree, even one of 2^48 bytes.
	maxTreeDepth = 32
	// Limits for the page size. A file uses the page size of the operating system that created it.
	minPageSize, maxPageSize = 1 << 10, 1 << 16
)

var native = binary.NativeEndian

// pageError describes corruption in a bbolt file.
type pageError struct{ text string }

func (e *pageError) Error() string { return e.text }

func pageErrorf(id uint64, format string, args ...any) error {
	return &pageError{fmt.Sprintf("page %d: ", id) + fmt.Sprintf(format, args...)}
}

// boltPages reads and validates the pages of a bbolt file, which may be corrupt.
type boltPages struct {
	file io.ReaderAt
	size uint64 // page size in bytes
	high uint64 // high-water mark: pages with this ID or higher were never used
	seen map[uint64]bool
}

// openPages reads both meta pages and returns the root page ID from the newer one. A transaction
// writes only one meta page, and the write fits in a single sector, so both pages stay valid after
// a crash. An invalid meta page therefore indicates corruption, and falling back to the other page
// could lose the last transaction.
func openPages(file io.ReaderAt, fileSize int64) (p *boltPages, root uint64, err error) {
	first, err := readMeta(file, 0)
	if err != nil {
		return nil, 0, err
	}
	size := uint64(native.Uint32(first[8:]))
	if size < minPageSize || size > maxPageSize || size&(size-1) != 0 {
		return nil, 0, &pageError{fmt.Sprintf("invalid page size %d", size)}
	}
	second, err := readMeta(file, size)
	if err != nil {
		return nil, 0, err
	}
	newest := first
	if native.Uint64(second[48:]) > native.Uint64(first[48:]) {
		newest = second
	}
	p = &boltPages{file: file, size: size, high: native.Uint64(newest[40:]), seen: map[uint64]bool{}}
	if uint64(fileSize)/size < p.high {
		return nil, 0, &pageError{fmt.Sprintf("file has %d bytes, expected %d", fileSize, p.high*size)}
	}
	return p, native.Uint64(newest[16:]), p.checkFreeList(native.Uint64(newest[32:]))
}

// checkFreeList checks the header of the stored free list, which every new file has.
func (p *boltPages) checkFreeList(id uint64) error {
	if id == noFreeList {
		return nil
	}
	b, err := p.read(id)
	if err == nil && native.Uint16(b[8:]) != pageFree {
		return pageErrorf(id, "invalid free list")
	}
	return err
}

// readMeta reads and validates the meta page at offset.
func readMeta(file io.ReaderAt, offset uint64) ([]byte, error) {
	b := make([]byte, pageHeader+metaSize)
	if _, err := file.ReadAt(b, int64(offset)); err == io.EOF {
		return nil, &pageError{"file is truncated"}
	} else if err != nil {
		return nil, err
	}
	meta := b[pageHeader:]
	h := fnv.New64a()
	_, _ = h.Write(meta[:metaSize-8]) // writing to a hash never fails
	ok := native.Uint16(b[8:])&pageMeta != 0 && native.Uint32(meta) == metaMagic && native.Uint32(meta[4:]) == metaVersion &&
		native.Uint64(meta[metaSize-8:]) == h.Sum64()
	if id := min(offset, 1); !ok || native.Uint64(b) != id { // A copy of the other page has a valid checksum.
		return nil, &pageError{"invalid meta page"}
	}
	return meta, nil
}

// visitFunc is called for each element of a leaf page.
type visitFunc func(key, value []byte, isBucket bool) error

// walk visits the elements of the tree rooted at page id, in key order.
func (p *boltPages) walk(id uint64, each visitFunc) error {
	return p.walkFrom(id, 0, &keyOrder{}, each)
}

// keyOrder checks that the keys of a tree are sorted. Each key must be greater than the previous
// one. The first key under a branch element must equal that element's key, because bbolt finds the
// element by that key when it rewrites the page.
type keyOrder struct{ last, branch []byte }

func (o *keyOrder) matchesBranch(key []byte) bool {
	return o.branch == nil || bytes.Equal(key, o.branch)
}

// put records the next leaf key and reports whether it is in order.
func (o *keyOrder) put(key []byte) bool {
	if len(key) == 0 || bytes.Compare(key, o.last) <= 0 || !o.matchesBranch(key) {
		return false
	}
	o.last, o.branch = key, nil
	return true
}

// descend records the key of a branch element and reports whether it is in order.
func (o *keyOrder) descend(first bool, key []byte) bool {
	if (!first && bytes.Compare(key, o.last) <= 0) || !o.matchesBranch(key) {
		return false
	}
	o.branch = key
	return true
}

func (p *boltPages) walkFrom(id uint64, depth int, keys *keyOrder, each visitFunc) error {
	if depth > maxTreeDepth {
		return pageErrorf(id, "the tree is too deep")
	}
	b, err := p.read(id)
	if err != nil {
		return err
	}
	switch native.Uint16(b[8:]) {
	case pageBranch:
		return p.walkBranch(id, b, depth, keys, each)
	case pageLeaf:
		if count, _ := elements(b); count == 0 && depth > 0 { // bbolt removes such a leaf when it commits.
			return pageErrorf(id, "empty leaf")
		}
		return walkLeaf(id, b, keys, each)
	}
	return pageErrorf(id, "unexpected page type %#x", native.Uint16(b[8:]))
}

// read returns a page together with its overflow pages.
func (p *boltPages) read(id uint64) ([]byte, error) {
	if id < 2 || id >= p.high {
		return nil, pageErrorf(id, "out of range: the file has %d pages", p.high)
	}
	head := make([]byte, p.size)
	if _, err := p.file.ReadAt(head, int64(id*p.size)); err != nil {
		return nil, err
	}
	pages := uint64(native.Uint32(head[12:])) + 1
	if native.Uint64(head) != id || pages > p.high-id {
		return nil, pageErrorf(id, "invalid header (page %d, length %d pages)", native.Uint64(head), pages)
	}
	for i := id; i < id+pages; i++ {
		if p.seen[i] {
			return nil, pageErrorf(i, "referenced twice")
		}
		p.seen[i] = true
	}
	if pages == 1 {
		return head, nil
	}
	b := make([]byte, pages*p.size)
	_, err := p.file.ReadAt(b, int64(id*p.size))
	return b, err
}

func (p *boltPages) walkBranch(id uint64, b []byte, depth int, keys *keyOrder, each visitFunc) error {
	count, next := elements(b)
	if count == 0 {
		return pageErrorf(id, "empty branch")
	}
	for i := range count {
		at := pageHeader + i*pageElement
		key, ok := elementKey(b, at, next, 0, 4)
		if !ok || !keys.descend(i == 0, key) {
			return pageErrorf(id, "element %d has an invalid position", i)
		}
		next += len(key)
		if err := p.walkFrom(native.Uint64(b[at+8:]), depth+1, keys, each); err != nil {
			return err
		}
	}
	return nil
}

func walkLeaf(id uint64, b []byte, keys *keyOrder, each visitFunc) error {
	count, next := elements(b)
	for i := range count {
		at := pageHeader + i*pageElement
		key, ok := elementKey(b, at, next, 4, 8)
		if !ok || !keys.put(key) {
			return pageErrorf(id, "element %d has an invalid position", i)
		}
		rest := b[next+len(key):]
		size := native.Uint32(b[at+12:])
		flags := native.Uint32(b[at:])
		if uint64(size) > uint64(len(rest)) || flags&^leafBucket != 0 {
			return pageErrorf(id, "element %d has an invalid position", i)
		}
		next += len(key) + int(size)
		if err := each(key, rest[:size], flags&leafBucket != 0); err != nil {
			return err
		}
	}
	return nil
}

// elements returns the number of elements in a page, and the offset at which their keys and values
// start. bbolt packs those without gaps, so a gap reveals a changed count or size.
func elements(page []byte) (count, dataOffset int) {
	count = int(native.Uint16(page[10:]))
	return count, pageHeader + count*pageElement
}

// elementKey returns the key of the element that starts at b[at], where b is a page. posField and
// sizeField are the offsets, within the element, of the fields that hold the key's position and
// size. The key must start at b[expected].
func elementKey(b []byte, at, expected, posField, sizeField int) ([]byte, bool) {
	if at+pageElement > len(b) {
		return nil, false
	}
	from := uint64(at) + uint64(native.Uint32(b[at+posField:]))
	to := from + uint64(native.Uint32(b[at+sizeField:]))
	if from != uint64(expected) || to > uint64(len(b)) {
		return nil, false
	}
	return b[from:to], true
}

// walkBucket visits the elements of a bucket. A large bucket has its own pages; a small bucket is
// stored inline in the value argument.
func (p *boltPages) walkBucket(value []byte, each visitFunc) error {
	if len(value) < bucketSize {
		return &pageError{"truncated bucket"}
	}
	if root := native.Uint64(value); root != 0 {
		return p.walk(root, each)
	}
	inline := value[bucketSize:]
	if len(inline) < pageHeader || native.Uint16(inline[8:]) != pageLeaf {
		return &pageError{"bucket has no valid page"}
	}
	return walkLeaf(0, inline, &keyOrder{}, each)
}
