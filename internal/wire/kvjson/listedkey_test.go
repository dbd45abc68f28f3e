package kvjson

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestListedKeyEncodesLikeKeyValue(t *testing.T) {
	require.Equal(t, 7, new(kvoncev1.KeyValue).ProtoReflect().Descriptor().Fields().Len(), "add the new field to both")
	for _, kv := range []*kvoncev1.KeyValue{
		{},
		{Key: []byte("<é>"), Value: []byte("\x00\""), CreateRevision: 1, ModRevision: 2, Version: 3, TtlMs: 4, Ephemeral: true},
		{Key: []byte("\xff"), Value: []byte("\xfe")},
	} {
		for _, withValue := range []bool{false, true} {
			want, err := json.Marshal(KeyValue(kv, withValue))
			require.NoError(t, err)
			got, err := json.Marshal(NewListedKey(kv, withValue))
			require.NoError(t, err)
			require.Equal(t, string(want), string(got))
		}
	}
}
