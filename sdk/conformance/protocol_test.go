//go:build unix

package conformance

import (
	"encoding/json"
	"maps"
)

// object is a JSON object, such as a request to a driver.
type object map[string]any

// omitted is a marker value that makes object.with remove a field.
type omitted struct{}

// with returns a copy of o in which the fields of the given objects override those of o.
func (o object) with(others ...object) object {
	merged := maps.Clone(o)
	for _, other := range others {
		maps.Copy(merged, other)
	}
	maps.DeleteFunc(merged, func(_ string, value any) bool { return value == omitted{} })
	return merged
}

// binary wraps data so that the driver passes it to the SDK as bytes instead of text.
func binary(data string) object { return object{"base64": []byte(data)} }

// line is one line of a driver's output: an event if Event is set, and otherwise a response.
type line struct {
	ID     int             `json:"id"`
	Result json.RawMessage `json:"result"`
	Error  *failure        `json:"error"`

	Event string `json:"event"`
	Batch batch  `json:"batch"`
	attempt
}

// attempt holds the values that the SDK's once method passed to the handler function.
type attempt struct {
	IdempotencyKey string `json:"idempotency_key"`
	Fence          uint64 `json:"fence,string"`
	Number         int    `json:"attempt"`
	MaybeSent      bool   `json:"maybe_sent"`
	StepKey        string `json:"step_key"`
}

// failure describes an exception.
type failure struct {
	Kind           string `json:"kind"`
	Message        string `json:"message"`
	Code           string `json:"code"`
	Outcome        string `json:"outcome"`
	Status         int    `json:"status"`
	Action         string `json:"action"`
	Stopped        bool   `json:"stopped"`
	Replayed       bool   `json:"replayed"`
	IdempotencyKey string `json:"idempotency_key"`
	Key            []byte `json:"key"`
	CauseKey       []byte `json:"cause_key"`
}

type entry struct {
	Key            []byte   `json:"key"`
	Value          []byte   `json:"value"`
	Version        uint64   `json:"version,string"`
	CreateRevision uint64   `json:"create_revision,string"`
	ModRevision    uint64   `json:"mod_revision,string"`
	TTLMs          *float64 `json:"ttl_ms"`
}

type txnResult struct {
	Succeeded bool `json:"succeeded"`
	Results   []struct {
		Entry  *entry `json:"entry"`
		Number string `json:"number"`
		Key    []byte `json:"key"`
	} `json:"results"`
}
