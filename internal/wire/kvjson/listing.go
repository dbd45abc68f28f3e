package kvjson

import (
	"bytes"
	"maps"
	"math"
	"time"

	"github.com/go-json-experiment/json/jsontext"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// ReadListing parses a list of keys with their values and TTLs, each as [KeyValue] renders it.
func ReadListing(b []byte) ([]*kvoncev1.KeyValue, error) {
	values := map[string][]byte{}
	distinctKey := func(f *fields) *kvoncev1.KeyValue {
		kv := listedKey(f)
		if earlier, ok := values[string(kv.Key)]; ok && !bytes.Equal(earlier, kv.Value) {
			f.fail("repeats a key with another value")
		}
		values[string(kv.Key)] = kv.Value
		return kv
	}
	return read(b, object(func(f *fields) []*kvoncev1.KeyValue {
		for name := range f.present { // The other fields describe the response, not the data.
			f.get(name)
		}
		return required(f, "keys", list(object(distinctKey)))
	}))
}

func listedKey(f *fields) *kvoncev1.KeyValue {
	// Tools such as jq write null for a field that is missing.
	maps.DeleteFunc(f.present, func(_ string, v jsontext.Value) bool { return v.Kind() == jsontext.KindNull })
	kv := &kvoncev1.KeyValue{Key: requiredBytes(f, "key"), Value: optionalBytes(f, "value"),
		TtlMs: optional(f, "ttl_ms", 0, unsigned)}
	for _, ignored := range []string{"create_revision", "mod_revision", "version"} {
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
