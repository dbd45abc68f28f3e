// Package canon implements a canonical binary encoding: each value has exactly one valid form.
//
// Integers are minimal base-128 varints, and byte strings are length-prefixed. The log, snapshots,
// digests and fingerprints all use this encoding, so it must never change. For that reason, it does
// not depend on a serialization library.
package canon

import (
	"encoding/binary"
	"errors"
	"slices"
)

// Errors reported by a Reader. They are sticky: after the first error, every read returns a zero
// value.
var (
	// ErrShort means that the input ended in the middle of a value.
	ErrShort = errors.New("unexpected end of encoded data")
	// ErrNotCanonical means that a value does not use its only valid encoding. A padded varint is
	// one example.
	ErrNotCanonical = errors.New("encoding is not canonical")
	// errTooLong means that a length or count exceeds the limit given by the caller.
	errTooLong = errors.New("encoded value exceeds its length limit")
	// errTrailing means that bytes remain after the last value.
	errTrailing = errors.New("unexpected data after the last encoded value")
)

// AppendUint appends an unsigned integer.
func AppendUint(b []byte, v uint64) []byte { return binary.AppendUvarint(b, v) }

// AppendInt appends a signed integer in zigzag encoding.
func AppendInt(b []byte, v int64) []byte { return binary.AppendVarint(b, v) }

// AppendBytes appends a length-prefixed byte string.
func AppendBytes[T ~string | ~[]byte](b []byte, v T) []byte {
	return append(binary.AppendUvarint(b, uint64(len(v))), v...)
}

// AppendPrefixed is like AppendBytes, but takes a function that appends the content, so it needs no
// intermediate buffer.
func AppendPrefixed(b []byte, body func([]byte) []byte) []byte {
	at := len(b)
	b = body(b)
	var length [binary.MaxVarintLen64]byte
	return slices.Insert(b, at, AppendUint(length[:0], uint64(len(b)-at))...)
}

// AppendBool appends a boolean as one byte.
func AppendBool(b []byte, v bool) []byte {
	if v {
		return append(b, 1)
	}
	return append(b, 0)
}

// Reader reads values in the order in which they were appended. Byte strings alias the input.
type Reader struct {
	rest []byte
	err  error
}

// NewReader returns a Reader for b. The caller must not modify b while byte strings read from it
// are in use.
func NewReader(b []byte) *Reader { return &Reader{rest: b} }

// Err returns the first error.
func (r *Reader) Err() error { return r.err }

// Len returns the number of unread bytes.
func (r *Reader) Len() int { return len(r.rest) }

// Done returns the first error, or errTrailing if unread bytes remain.
func (r *Reader) Done() error {
	if r.err == nil && len(r.rest) > 0 {
		r.err = errTrailing
	}
	return r.err
}

// Fail records err as the reader's error, unless an error was already recorded.
func (r *Reader) Fail(err error) {
	if r.err == nil {
		r.err = err
		r.rest = nil
	}
}

// Uint reads an unsigned integer.
func (r *Reader) Uint() uint64 {
	v, n := binary.Uvarint(r.rest)
	return consume(r, v, n)
}

// Int reads a signed integer.
func (r *Reader) Int() int64 {
	v, n := binary.Varint(r.rest)
	return consume(r, v, n)
}

// consume removes an n-byte varint from the input and returns its value v. It rejects a multi-byte
// varint whose last byte is 0, because that encoding is not minimal.
func consume[T any](r *Reader, v T, n int) T {
	var zero T
	switch {
	case r.err != nil:
		return zero
	case n == 0:
		r.Fail(ErrShort)
		return zero
	case n < 0 || (n > 1 && r.rest[n-1] == 0):
		r.Fail(ErrNotCanonical)
		return zero
	}
	r.rest = r.rest[n:]
	return v
}

// Count reads an unsigned integer that must not exceed the given limit.
func (r *Reader) Count(limit uint64) int {
	v := r.Uint()
	if v > limit {
		r.Fail(errTooLong)
		return 0
	}
	return int(v)
}

// Bytes reads a length-prefixed byte string whose length must not exceed the given limit. It
// returns nil for an empty string.
func (r *Reader) Bytes(limit uint64) []byte {
	return r.Fixed(r.Count(limit))
}

// Fixed reads exactly n bytes, without a length prefix.
func (r *Reader) Fixed(n int) []byte {
	if r.err == nil && n > len(r.rest) {
		r.Fail(ErrShort)
	}
	if r.err != nil || n == 0 {
		return nil
	}
	b := r.rest[:n:n]
	r.rest = r.rest[n:]
	return b
}

// Byte reads one byte.
func (r *Reader) Byte() byte {
	if b := r.Fixed(1); b != nil {
		return b[0]
	}
	return 0
}

// Bool reads a boolean.
func (r *Reader) Bool() bool {
	v := r.Byte()
	if v > 1 {
		r.Fail(ErrNotCanonical)
	}
	return v == 1
}

// AppendList appends the length of list, and then each element using appendElem.
func AppendList[T any](b []byte, list []T, appendElem func(*T, []byte) []byte) []byte {
	b = AppendUint(b, uint64(len(list)))
	for i := range list {
		b = appendElem(&list[i], b)
	}
	return b
}

// ReadList reads a list whose length must not exceed the given limit, and calls readElem for each
// element. It checks the length against the remaining input before it allocates. It returns nil for
// an empty list.
func ReadList[T any](r *Reader, limit int, readElem func(*Reader) T) []T {
	return ReadListInto(nil, r, limit, readElem)
}

// ReadListInto is like ReadList, but overwrites buffer instead of allocating if the list fits.
func ReadListInto[T any](buffer []T, r *Reader, limit int, readElem func(*Reader) T) []T {
	n := r.Count(uint64(min(limit, r.Len())))
	list := buffer[:0]
	if n > cap(list) {
		list = make([]T, 0, min(n, 256))
	}
	for range n {
		if r.Err() != nil {
			return nil
		}
		list = append(list, readElem(r))
	}
	if len(list) == 0 {
		return nil
	}
	return list
}

// AppendLater is like AppendList, but for a trailing list that a later version added to the format.
// It appends nothing for an empty list, which preserves the earlier encoding.
func AppendLater[T any](b []byte, list []T, appendElem func(*T, []byte) []byte) []byte {
	if len(list) == 0 {
		return b
	}
	return AppendList(b, list, appendElem)
}

// ReadLater reads a list written by AppendLater. Because AppendLater omits empty lists, an empty
// list must not be followed by a non-empty list.
func ReadLater[T any](r *Reader, readElem func(*Reader) T) []T {
	if r.Len() == 0 {
		return nil
	}
	list := ReadList(r, r.Len(), readElem)
	if len(list) == 0 {
		r.Fail(ErrNotCanonical)
	}
	return list
}
