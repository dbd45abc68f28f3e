package kvjson

import (
	"unicode/utf8"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// ListedKey has the same JSON form as the result of [KeyValue]. Listings use it, because encoding a map
// for each key costs several times as much.
type ListedKey struct {
	CreateRevision uint64  `json:"create_revision"`
	Ephemeral      bool    `json:"ephemeral,omitempty"`
	Key            *string `json:"key,omitempty"`
	KeyBase64      []byte  `json:"key_base64,omitempty"`
	ModRevision    uint64  `json:"mod_revision"`
	TTL            uint64  `json:"ttl_ms,omitempty"`
	Value          *string `json:"value,omitempty"`
	ValueBase64    []byte  `json:"value_base64,omitempty"`
	Version        uint64  `json:"version"`
}

// NewListedKey renders a key and its metadata, and optionally its value.
func NewListedKey(kv *kvoncev1.KeyValue, withValue bool) ListedKey {
	listed := ListedKey{
		CreateRevision: kv.GetCreateRevision(), ModRevision: kv.GetModRevision(), Version: kv.GetVersion(),
		TTL: kv.GetTtlMs(), Ephemeral: kv.GetEphemeral(),
	}
	listed.Key, listed.KeyBase64 = textOrBinary(kv.GetKey())
	if withValue {
		listed.Value, listed.ValueBase64 = textOrBinary(kv.GetValue())
	}
	return listed
}

func textOrBinary(b []byte) (text *string, binary []byte) {
	if utf8.Valid(b) {
		return new(string(b)), nil
	}
	return nil, b
}
