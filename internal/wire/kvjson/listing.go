package kvjson

import (
	"cmp"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"maps"
	"math"
	"time"

	"github.com/go-json-experiment/json/jsontext"

	"github.com/kvonce/kvonce/internal/wire/jsonsyntax"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// CheckListing checks a whole listing, and returns its number of keys. It keeps only hashes of the
// keys and values, to find a key that is repeated with another value.
func CheckListing(r io.Reader) (int, error) {
	first, second := maphash.MakeSeed(), maphash.MakeSeed()
	values, index := map[[2]uint64]uint64{}, 0
	return ReadListing(r, func(kv *kvoncev1.KeyValue) error {
		// With 128 bits, two keys do not collide even in the longest listing.
		key := [2]uint64{maphash.Bytes(first, kv.Key), maphash.Bytes(second, kv.Key)}
		value := maphash.Bytes(first, kv.Value)
		if earlier, ok := values[key]; ok && earlier != value {
			return fmt.Errorf("keys[%d] repeats a key with another value", index)
		}
		values[key] = value
		index++
		return nil
	})
}

// ReadListing parses a list of keys with their values and TTLs, each as [KeyValue] renders it. It
// calls each as it reads them, stops at the first error, and returns the number of keys.
func ReadListing(r io.Reader, each func(*kvoncev1.KeyValue) error) (int, error) {
	limiter := &itemLimiter{source: r}
	l := listingReader{in: jsontext.NewDecoder(limiter), limiter: limiter, each: each}
	err := l.readDocument()
	if errors.Is(err, errItemTooLarge) {
		return l.count, fmt.Errorf("the item after byte %d exceeds the limit of %d bytes", limiter.itemStart, maxItemBytes)
	}
	if s, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		err = cmp.Or(jsonsyntax.StructureError(s),
			fmt.Errorf("invalid JSON in %s, at byte %d: %w", jsonsyntax.PathOf(s.JSONPointer), s.ByteOffset, s.Err))
	}
	return l.count, err
}

type listingReader struct {
	in      *jsontext.Decoder
	limiter *itemLimiter
	each    func(*kvoncev1.KeyValue) error
	count   int
	hasKeys bool
}

func (l *listingReader) readDocument() error {
	switch err := l.readNested("input", jsontext.KindBeginObject, jsontext.KindEndObject, l.readField); {
	case err == io.EOF:
		return errors.New("input is empty")
	case err != nil:
		return err
	case !l.hasKeys:
		return errors.New("input must have keys")
	}
	if _, err := l.in.ReadToken(); err != io.EOF {
		return cmp.Or(err, errors.New("input has more JSON after the listing"))
	}
	return nil
}

// readNested reads an object or an array, and calls readMember for each of its members.
func (l *listingReader) readNested(path string, begin, end jsontext.Kind, readMember func() error) error {
	if token, err := l.in.ReadToken(); err != nil {
		return err
	} else if token.Kind() != begin {
		return fmt.Errorf("%s must be %s", path, kinds[begin])
	}
	for l.in.PeekKind() != end { // If peeking fails, the next read returns the error.
		if err := readMember(); err != nil {
			return err
		}
	}
	_, err := l.in.ReadToken()
	return err
}

func (l *listingReader) readField() error {
	if name, err := l.in.ReadToken(); err != nil {
		return err
	} else if name.String() != "keys" { // The other fields describe the response, not the data.
		_, err := l.readValue()
		return err
	}
	l.hasKeys = true
	return l.readNested("keys", jsontext.KindBeginArray, jsontext.KindEndArray, l.readKey)
}

func (l *listingReader) readValue() (jsontext.Value, error) {
	raw, err := l.in.ReadValue()
	if err != nil {
		return nil, err
	}
	return raw, jsonsyntax.CheckDepth(raw, l.in.StackDepth())
}

func (l *listingReader) readKey() error {
	raw, err := l.readValue()
	if err != nil {
		return err
	}
	l.limiter.itemStart = l.in.InputOffset()
	kv := object(listedKey)(value{raw, fmt.Sprintf("keys[%d]", l.count), &err})
	if err != nil {
		return err
	}
	l.count++
	return l.each(kv)
}

func listedKey(f *fields) *kvoncev1.KeyValue {
	// Tools such as jq write null for a field that is missing.
	maps.DeleteFunc(f.present, func(_ string, v jsontext.Value) bool { return v.Kind() == jsontext.KindNull })
	kv := &kvoncev1.KeyValue{Key: requiredBytes(f, "key"), Value: optionalBytes(f, "value"),
		TtlMs: optional(f, "ttl_ms", 0, unsigned)}
	for _, ignored := range []string{"create_revision", "mod_revision", "version", "ephemeral"} {
		f.get(ignored)
	}
	switch f.close(); {
	case len(kv.Key) == 0:
		f.fail("has an empty key")
	case !f.has("value", "value_base64"):
		f.fail("has no value; list the keys with --values")
	case kv.TtlMs > math.MaxInt64/uint64(time.Millisecond):
		f.fail("has a ttl_ms that is too large")
	}
	return kv
}
