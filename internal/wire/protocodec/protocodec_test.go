package protocodec

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// fill sets fields at random, and returns the number of messages and strings that it created.
func fill(r *rand.Rand, m protoreflect.Message) (parts int) {
	fields := m.Descriptor().Fields()
	for _, i := range r.Perm(fields.Len()) {
		f := fields.Get(i)
		if o := f.ContainingOneof(); r.IntN(4) == 0 || (o != nil && m.WhichOneof(o) != nil) {
			continue
		}
		if !f.IsList() {
			m.Set(f, anyValue(r, m.NewField(f), &parts))
			continue
		}
		for list := m.Mutable(f).List(); r.IntN(3) > 0; {
			list.Append(anyValue(r, list.NewElement(), &parts))
		}
	}
	return parts
}

func anyValue(r *rand.Rand, zero protoreflect.Value, parts *int) protoreflect.Value {
	n := r.Uint64() >> (8 * r.IntN(9))
	switch v := zero.Interface().(type) {
	case protoreflect.Message:
		*parts += 1 + fill(r, v)
	case string:
		*parts++
		return protoreflect.ValueOf("olá")
	case []byte:
		return protoreflect.ValueOf([]byte("\xff\x00b")[:n%4])
	case bool:
		return protoreflect.ValueOf(n%2 == 0)
	case uint64:
		return protoreflect.ValueOf(n)
	case int64:
		return protoreflect.ValueOf(int64(n))
	case protoreflect.EnumNumber:
		return protoreflect.ValueOf(protoreflect.EnumNumber(n))
	}
	return zero
}

func requireEncodes(t *testing.T, want, m proto.Message) {
	t.Helper()
	b, err := Encode(m, Size(m))
	require.NoError(t, err)
	got := m.ProtoReflect().New().Interface()
	require.NoError(t, proto.Unmarshal(b, got))
	require.True(t, proto.Equal(want, got), "want %v\ngot %v", want, got)
}

// Clients and nodes from earlier releases use the standard protobuf library, so this codec must be
// compatible with that library.
func TestCodecMatchesProtobufLibrary(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	for range slow.Cases(t, 1000) {
		for _, m := range []proto.Message{&kvoncev1.SessionRequest{}, &kvoncev1.SessionResponse{}, &kvoncev1.StatusResponse{}, &kvoncev1.PeerHello{}} {
			want := fill(r, m.ProtoReflect())
			requireEncodes(t, m, m)
			b, err := proto.Marshal(m)
			require.NoError(t, err)
			require.Len(t, b, Size(m))
			parts, err := ShapeOf(m).Parts(b)
			require.NoError(t, err)
			require.Equal(t, want, parts)
			got := m.ProtoReflect().New().Interface()
			require.NoError(t, Decode(b, got))
			clear(b)
			require.True(t, proto.Equal(m, got), "want %v\ngot %v", m, got)
		}
	}
}

func TestNilOneofMemberIsEncodedAsEmptyMessage(t *testing.T) {
	requireEncodes(t, &kvoncev1.Request{Kind: &kvoncev1.Request_Touch{Touch: &kvoncev1.Touch{}}}, &kvoncev1.Request{Kind: &kvoncev1.Request_Touch{}})
}

func TestProtobufGroupsAreRejected(t *testing.T) {
	_, err := ShapeOf(&kvoncev1.Request{}).Parts([]byte("\x7b\x7c"))
	require.ErrorIs(t, err, ErrGroup)
}

// For any input without protobuf groups, this package and the protobuf library either both fail or
// both decode the same message.
func FuzzDecode(f *testing.F) {
	r := rand.New(rand.NewPCG(1, 1))
	for range 50 {
		m := &kvoncev1.Request{}
		fill(r, m.ProtoReflect())
		b, err := proto.Marshal(m)
		require.NoError(f, err)
		f.Add(b)
	}
	f.Add([]byte("\x2a\x03\x12\x01\xff"))         // a name that is not valid UTF-8
	f.Add([]byte("\x10\x01"))                     // a varint where a message is expected
	f.Add([]byte("\x3a\x05\x62\x03\x0a\x01\xff")) // a packed list that ends within a number
	f.Fuzz(func(t *testing.T, b []byte) {
		want, got := &kvoncev1.Request{}, &kvoncev1.Request{}
		_, err := ShapeOf(got).Parts(b)
		if err == ErrGroup {
			return
		}
		require.Equal(t, proto.Unmarshal(b, want) == nil, err == nil, "%v", err)
		if err == nil {
			require.NoError(t, Decode(b, got))
			requireEncodes(t, want, got)
		}
	})
}
