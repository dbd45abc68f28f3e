package transport

import (
	"iter"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/kvonce/kvonce/internal/wire/protocodec"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Protobuf field numbers. helloField and requestsField are fields of SessionRequest, and tagField
// is a field of Request.
const (
	helloField    = 1
	requestsField = 2
	tagField      = 1
)

var requestShape = protocodec.ShapeOf(&kvoncev1.Request{})

// frame is a SessionRequest whose requests are decoded one at a time. Decoding them all at once
// could use 50 times the frame's size in memory.
type frame struct {
	hello   *kvoncev1.Hello
	encoded []byte
}

// open checks that b consists of complete protobuf fields, and decodes the hello.
func (f *frame) open(b []byte) (err error) {
	*f = frame{encoded: b}
	var hello []byte // protobuf merges repeated occurrences of a field
	for len(b) > 0 {
		var field protocodec.Field
		if field, b, err = protocodec.Next(b); err != nil {
			return err
		}
		if field.Number == helloField && field.Type == protowire.BytesType {
			f.hello, hello = &kvoncev1.Hello{}, append(hello, field.Value...)
		}
	}
	if f.hello == nil {
		return nil
	}
	if _, err := protocodec.ShapeOf(f.hello).Parts(hello); err != nil {
		return err
	}
	return protocodec.Decode(hello, f.hello)
}

// requests returns the encoded requests in order.
func (f *frame) requests() iter.Seq[[]byte] {
	return values(f.encoded, requestsField, protowire.BytesType)
}

// tagOf returns the tag of an encoded request.
func tagOf(request []byte) (tag uint64) {
	for v := range values(request, tagField, protowire.VarintType) {
		tag, _ = protowire.ConsumeVarint(v)
	}
	return tag
}

// values returns the values of one field in an encoded message. It stops at the first malformed
// field.
func values(message []byte, n protowire.Number, t protowire.Type) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for f, rest, err := protocodec.Next(message); err == nil; f, rest, err = protocodec.Next(rest) {
			if f.Number == n && f.Type == t && !yield(f.Value) {
				return
			}
		}
	}
}
