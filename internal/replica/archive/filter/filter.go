// Package filter implements a Bloom filter that reads one cache line per lookup, and that detects
// corruption to its own memory.
//
// A wrong "absent" would let a message take effect twice. Each block therefore has a parity field,
// and a block whose parity is wrong matches every key. Filters are stored, so the layout and the
// choice of bits must never change.
package filter

import (
	"encoding/binary"
	"io"
	"math/bits"
	"runtime"
	"slices"
	"sync/atomic"
)

const (
	blockBytes   = 64
	keysPerBlock = 32
	keyBits      = 480 // the last 32 bits of a block are its parity field
	bitsPerKey   = 9
	// validParity is neither 0 nor all ones, so that a cleared or filled block is invalid.
	validParity = 0x6b766f6e
	// copyBlocks is the number of blocks per read or write.
	copyBlocks = 1024
)

type block [blockBytes / 8]uint64

func (b *block) parity() uint32 { return fold(b[0] ^ b[1] ^ b[2] ^ b[3] ^ b[4] ^ b[5] ^ b[6] ^ b[7]) }

func fold(x uint64) uint32 { return uint32(x ^ x>>32) }

// Key holds the bits of one key. They are the same for filters of all sizes.
type Key struct {
	hash uint64
	mask block
}

// KeyOf returns the key for a uniformly distributed hash.
func KeyOf(hash uint64) Key {
	k := Key{hash: hash}
	for range bitsPerKey {
		hash = (hash ^ hash>>31) * 0x9e3779b97f4a7c15
		bit, _ := bits.Mul64(hash, keyBits)
		k.mask[bit/64] |= 1 << (bit % 64)
	}
	return k
}

// Filter is a set of keys with about 0.13% false matches. Add must not overlap with other calls.
type Filter struct{ blocks []block }

var allocated atomic.Int64

// AllocatedBytes returns the size of this process's filters.
func AllocatedBytes() uint64 { return uint64(allocated.Load()) }

// New returns an empty filter that takes 2 bytes per key. More keys only cause more false matches.
func New(keys uint64) *Filter {
	f := &Filter{make([]block, keys/keysPerBlock+1)}
	for i := range f.blocks {
		f.blocks[i][7] = validParity << 32
	}
	size := int64(len(f.blocks)) * blockBytes
	allocated.Add(size)
	runtime.AddCleanup(f, func(size int64) { allocated.Add(-size) }, size)
	return f
}

func (f *Filter) blockOf(k *Key) *block {
	i, _ := bits.Mul64(k.hash, uint64(len(f.blocks)))
	return &f.blocks[i]
}

// Add adds a key. It updates the parity instead of recomputing it, so that corruption stays visible.
func (f *Filter) Add(k *Key) {
	b, changed := f.blockOf(k), uint64(0)
	for i, m := range &k.mask {
		changed ^= m &^ b[i]
		b[i] |= m
	}
	b[7] ^= uint64(fold(changed)) << 32
}

// MayContain returns false only if the key was never added.
func (f *Filter) MayContain(k *Key) bool {
	b, m := f.blockOf(k), &k.mask
	missing := m[0]&^b[0] | m[1]&^b[1] | m[2]&^b[2] | m[3]&^b[3] | m[4]&^b[4] | m[5]&^b[5] | m[6]&^b[6] | m[7]&^b[7]
	return missing == 0 || b.parity() != validParity
}

// Save writes the filter's bits.
func (f *Filter) Save(w io.Writer) error {
	var buffer []byte
	for blocks := range slices.Chunk(f.blocks, copyBlocks) {
		buffer = buffer[:0]
		for i := range blocks {
			for _, word := range &blocks[i] {
				buffer = binary.LittleEndian.AppendUint64(buffer, word)
			}
		}
		if _, err := w.Write(buffer); err != nil {
			return err
		}
	}
	return nil
}

// Load replaces the filter's bits with those that a filter of the same size has saved.
func (f *Filter) Load(r io.Reader) error {
	buffer := make([]byte, min(len(f.blocks), copyBlocks)*blockBytes)
	for blocks := range slices.Chunk(f.blocks, copyBlocks) {
		if _, err := io.ReadFull(r, buffer[:len(blocks)*blockBytes]); err != nil {
			return err
		}
		for i := range blocks {
			for j := range blocks[i] {
				blocks[i][j] = binary.LittleEndian.Uint64(buffer[i*blockBytes+j*8:])
			}
		}
	}
	return nil
}
