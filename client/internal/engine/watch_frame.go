package engine

import (
	"bytes"
	"fmt"
	"time"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/internal/wire/protocodec"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// watchFrame is a kvoncev1.WatchResponse that is decoded straight into events. The generated
// decoder would allocate three more objects per event, for every watcher.
type watchFrame struct {
	welcome   *kvoncev1.Welcome
	clusterID string
	events    []event
	revision  uint64
	partial   bool
	failure   *kvoncev1.Response
}

// watchCodec decodes every message into a *watchFrame.
type watchCodec struct{ protocodec.Codec }

// Unmarshal implements encoding.CodecV2.
func (watchCodec) Unmarshal(data mem.BufferSlice, v any) error {
	f, ok := v.(*watchFrame)
	if !ok {
		return fmt.Errorf("cannot decode a watch frame into %T", v)
	}
	buffer := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buffer.Free()
	return f.decode(buffer.ReadOnlyData())
}

// decode overwrites the frame with the message in data, and keeps no reference to data. The field
// numbers are from kvonce.proto.
func (f *watchFrame) decode(data []byte) error {
	*f = watchFrame{}
	count := 0
	for r := (fieldReader{rest: data}); r.next(); {
		if r.field == 3 {
			count++
		}
	}
	if count > 0 {
		f.events = make([]event, 0, count)
	}
	r := fieldReader{rest: data}
	for r.next() {
		switch r.field {
		case 1:
			f.welcome = &kvoncev1.Welcome{}
			r.err = proto.Unmarshal(r.bytes, f.welcome)
		case 2:
			f.clusterID = string(r.bytes)
		case 3:
			f.events = append(f.events, event{})
			r.err = decodeEvent(r.bytes, &f.events[len(f.events)-1])
		case 4:
			f.revision = r.number
		case 5:
			f.partial = r.number != 0
		case 7:
			f.failure = &kvoncev1.Response{}
			r.err = proto.Unmarshal(r.bytes, f.failure)
		}
	}
	return r.err
}

func decodeEvent(data []byte, e *event) error {
	r := fieldReader{rest: data}
	for r.next() {
		switch r.field {
		case 1:
			e.Type = uint8(r.number)
		case 2:
			r.err = decodeKeyValue(r.bytes, &e.KeyValue)
		}
	}
	return r.err
}

// decodeKeyValue copies the key and the value, so that a caller that caches them does not keep the
// whole frame in memory.
func decodeKeyValue(data []byte, kv *KeyValue) error {
	r := fieldReader{rest: data}
	for r.next() {
		switch r.field {
		case 1:
			kv.Key = string(r.bytes)
		case 2:
			kv.Value = bytes.Clone(r.bytes)
		case 3:
			kv.CreateRevision = r.number
		case 4:
			kv.ModRevision = r.number
		case 5:
			kv.Version = r.number
		case 6:
			kv.TTL = time.Duration(r.number) * time.Millisecond
		}
	}
	return r.err
}

// fieldReader iterates over the fields of a protobuf message.
type fieldReader struct {
	rest []byte
	err  error

	field  protowire.Number
	number uint64 // the value of a varint field
	bytes  []byte // the value of a length-delimited field
}

func (r *fieldReader) next() bool {
	if len(r.rest) == 0 || r.err != nil {
		return false
	}
	field, kind, n := protowire.ConsumeTag(r.rest)
	if n >= 0 {
		r.rest, r.field, r.number, r.bytes = r.rest[n:], field, 0, nil
		switch kind {
		case protowire.VarintType:
			r.number, n = protowire.ConsumeVarint(r.rest)
		case protowire.BytesType:
			r.bytes, n = protowire.ConsumeBytes(r.rest)
		default:
			n = protowire.ConsumeFieldValue(field, kind, r.rest)
		}
	}
	if n < 0 {
		r.err = protowire.ParseError(n)
		return false
	}
	r.rest = r.rest[n:]
	return true
}
