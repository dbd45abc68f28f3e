package fsm

import "github.com/kvonce/kvonce/internal/state/canon"

// record is a key with its value and metadata. The zero record represents an absent key.
type record struct {
	key, value string
	// create and mod are the revisions of the key's creation and last change, so create <= mod.
	create, mod uint64
	// version counts the writes since the key was created. It is 0 only if the key is absent.
	version uint64
	// deadline is the cluster time at which the key expires, or 0 if it never does. See also
	// ownedFlag.
	deadline uint64
}

// packed is the canonical encoding of a record. Keys are stored in this form to minimize memory
// overhead.
type packed string

// keyOverhead is the number of bytes charged to the key space quota for each key, in addition to
// the lengths of the key and its value.
const keyOverhead = 96

// appendWithValue appends the canonical encoding of the record, using value instead of r.value.
// This avoids converting the value to a string first.
func (r *record) appendWithValue(b, value []byte) []byte {
	b = canon.AppendBytes(b, r.key)
	b = canon.AppendBytes(b, value)
	for _, n := range [...]uint64{r.create, r.mod, r.version, r.deadline} {
		b = canon.AppendUint(b, n)
	}
	return b
}

// pack validates an encoded record and returns it in packed form.
func pack(b []byte) (packed, error) {
	in := canon.NewReader(b)
	in.Bytes(MaxCommandBytes)
	in.Bytes(MaxCommandBytes)
	for range 4 {
		in.Uint()
	}
	return packed(b), in.Done()
}

// unpack decodes the record. It returns the zero record if p is empty.
func (p packed) unpack() (r record) {
	if p == "" {
		return r
	}
	r.key, p = p.bytes()
	r.value, p = p.bytes()
	for _, n := range [...]*uint64{&r.create, &r.mod, &r.version, &r.deadline} {
		*n, p = p.uint()
	}
	return r
}

// uint decodes a varint written by package canon and returns it with the remaining input.
func (p packed) uint() (n uint64, rest packed) {
	for i, shift := 0, 0; ; i, shift = i+1, shift+7 {
		n |= uint64(p[i]&0x7f) << shift
		if p[i] < 0x80 {
			return n, p[i+1:]
		}
	}
}

func (p packed) bytes() (s string, rest packed) {
	n, rest := p.uint()
	return string(rest[:n]), rest[n:]
}

// Key implements cow.Canonical.
func (p packed) Key() string {
	if n := p[0]; n < 0x80 { // fast path: the length fits in one byte
		return string(p[1 : 1+n])
	}
	key, _ := p.bytes()
	return key
}

// Size implements cow.Canonical.
func (p packed) Size() uint64 {
	key, rest := p.bytes()
	value, _ := rest.uint()
	return keyOverhead + uint64(len(key)) + value
}

// Deadline implements cow.Canonical. The deadline is the last varint, so Deadline scans backward to
// the final byte of the preceding varint.
func (p packed) Deadline() uint64 {
	i := len(p) - 1
	for p[i-1] >= 0x80 {
		i--
	}
	n, _ := p[i:].uint()
	return n
}

func (p packed) expired(now uint64) bool {
	return p != "" && (&record{deadline: p.Deadline()}).expired(now)
}

func (r *record) exists() bool { return r.version > 0 }

func (r *record) expired(now uint64) bool { return r.deadline != 0 && r.deadline <= now }

// keyValue converts the record to the KeyValue that a read returns.
func (r record) keyValue(now uint64) KeyValue {
	kv := KeyValue{
		Key:            []byte(r.key),
		Value:          append([]byte(nil), r.value...), // nil if the value is empty
		CreateRevision: r.create,
		ModRevision:    r.mod,
		Version:        r.version,
	}
	expires := r.deadline != 0 && ownerOf(r.deadline) == 0
	if expires {
		kv.TTL = r.deadline - now
	}
	return kv
}

// keyValueForRead is like keyValue, but also sets [KeyValue.Ephemeral].
func (r record) keyValueForRead(now uint64) KeyValue {
	kv := r.keyValue(now)
	kv.Ephemeral = ownerOf(r.deadline) != 0
	return kv
}
