package engine

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestWatchFrameDecodesLikeTheGeneratedCode(t *testing.T) {
	kv := &kvoncev1.KeyValue{Key: []byte("k\xff"), Value: []byte("v"), CreateRevision: 1, ModRevision: 1 << 63, Version: 3, TtlMs: 4}
	require.Equal(t, 7, kv.ProtoReflect().Descriptor().Fields().Len(),
		"decodeKeyValue must handle every field, except ephemeral, which only a read sets")
	want := &kvoncev1.WatchResponse{Welcome: &kvoncev1.Welcome{NodeId: "n1"}, Incarnation: []byte("id"), Revision: 300,
		Partial: true, Listing: true, Error: &kvoncev1.Response{Message: "m"}, Events: []*kvoncev1.Event{
			{Type: kvoncev1.Event_PUT, Kv: kv}, {Type: kvoncev1.Event_DELETE}, {Type: kvoncev1.Event_EXPIRE}}}
	data, err := proto.Marshal(want)
	require.NoError(t, err)
	// Append an unknown field, as a newer node might.
	data = protowire.AppendFixed32(protowire.AppendTag(data, 99, protowire.Fixed32Type), 1)

	var f watchFrame
	require.Error(t, f.decode(data[:len(data)-1]))
	require.NoError(t, f.decode(data))
	clear(data)
	require.Equal(t, []event{{1, convert.KeyValue(kv)}, {Type: 2}, {Type: 3}}, f.events)
	require.Equal(t, []any{"n1", "id", uint64(300), true, "m"},
		[]any{f.welcome.NodeId, f.clusterID, f.revision, f.partial, f.failure.Message})

	require.NoError(t, f.decode(nil))
	require.Zero(t, f)
}

func BenchmarkWatchFrame(b *testing.B) {
	event := &kvoncev1.Event{Type: kvoncev1.Event_PUT, Kv: &kvoncev1.KeyValue{Key: []byte("bench/000123"),
		Value: []byte(strings.Repeat("v", 100)), CreateRevision: 1 << 20, ModRevision: 1 << 21, Version: 3}}
	data, err := proto.Marshal(&kvoncev1.WatchResponse{Events: slices.Repeat([]*kvoncev1.Event{event}, 100)})
	require.NoError(b, err)
	b.ReportAllocs()
	var f watchFrame
	for b.Loop() {
		if err := f.decode(data); err != nil {
			b.Fatal(err)
		}
	}
}
