package protocodec

import (
	"errors"
	"sync"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// ErrGroup is returned for a protobuf group, which proto3 never produces. Groups are rejected
// because skipping nested groups would take 100 bytes of stack per byte of input.
var ErrGroup = errors.New("protobuf groups are not supported")

var (
	errMalformed   = errors.New("invalid protobuf wire format")
	errInvalidUTF8 = errors.New("string field is not valid UTF-8")
)

// Field is one field of an encoded message.
type Field struct {
	Number protowire.Number
	Type   protowire.Type
	// Value is the encoded field without its tag and length.
	Value []byte
}

// Next returns the first field of an encoded message and the remaining bytes.
func Next(b []byte) (f Field, rest []byte, err error) {
	var n int
	if f.Number, f.Type, n = protowire.ConsumeTag(b); n < 0 || f.Number > protowire.MaxValidNumber {
		return Field{}, nil, errMalformed
	}
	b = b[n:]
	switch f.Type {
	case protowire.StartGroupType:
		return Field{}, nil, ErrGroup
	case protowire.BytesType:
		f.Value, n = protowire.ConsumeBytes(b)
	default:
		n = protowire.ConsumeFieldValue(f.Number, f.Type, b)
		f.Value = b[:max(n, 0)]
	}
	if n < 0 {
		return Field{}, nil, errMalformed
	}
	return f, b[n:], nil
}

// Shape describes which fields of a message type hold nested messages, strings or packed lists.
type Shape struct {
	fields []*Shape // indexed by field number; nil for other field types
}

var (
	stringShape = &Shape{} // sentinel for string fields
	packedShape = &Shape{} // sentinel for lists of varints, the only numbers that the protocol repeats
	shapes      sync.Map   // cache of shapes, keyed by message descriptor
)

// ShapeOf returns the shape of m's type. The type must not be recursive.
func ShapeOf(m proto.Message) *Shape { return shapeOf(m.ProtoReflect().Descriptor()) }

func shapeOf(d protoreflect.MessageDescriptor) *Shape {
	if s, ok := shapes.Load(d); ok {
		return s.(*Shape)
	}
	s := &Shape{}
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		for len(s.fields) <= int(f.Number()) {
			s.fields = append(s.fields, nil)
		}
		switch {
		case f.IsPacked():
			s.fields[f.Number()] = packedShape
		case f.Kind() == protoreflect.StringKind:
			s.fields[f.Number()] = stringShape
		case f.Kind() == protoreflect.MessageKind:
			s.fields[f.Number()] = shapeOf(f.Message())
		}
	}
	shapes.Store(d, s)
	return s
}

// Parts counts the nested messages and strings in an encoded message. Each of them can take as
// little as 2 bytes on the wire, but 100 bytes once decoded. Parts fails on the same inputs as
// proto.Unmarshal, and also returns ErrGroup if the input contains a group. It does not allocate.
func (s *Shape) Parts(b []byte) (parts int, err error) {
	if s == stringShape {
		if !utf8.Valid(b) {
			return 0, errInvalidUTF8
		}
		return 0, nil
	}
	for len(b) > 0 {
		var f Field
		if f, b, err = Next(b); err != nil {
			return 0, err
		}
		if f.Type != protowire.BytesType || int(f.Number) >= len(s.fields) || s.fields[f.Number] == nil {
			continue
		}
		if s.fields[f.Number] == packedShape {
			if !validVarints(f.Value) {
				return 0, errMalformed
			}
			continue
		}
		inner, err := s.fields[f.Number].Parts(f.Value)
		if err != nil {
			return 0, err
		}
		parts += 1 + inner
	}
	return parts, nil
}

func validVarints(b []byte) bool {
	for len(b) > 0 {
		_, n := protowire.ConsumeVarint(b)
		if n < 0 {
			return false
		}
		b = b[n:]
	}
	return true
}
