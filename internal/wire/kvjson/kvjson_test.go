package kvjson

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestInvalidUTF8IsRenderedAsBase64(t *testing.T) {
	b, err := json.Marshal(KeyValue(&kvoncev1.KeyValue{Key: []byte("olá"), Value: []byte("\xff\x00"), ModRevision: 7, TtlMs: 9}, true))
	require.NoError(t, err)
	require.JSONEq(t, `{"key":"olá","value_base64":"/wA=","create_revision":0,"mod_revision":7,"version":0,"ttl_ms":9}`, string(b))
	require.NotContains(t, KeyValue(&kvoncev1.KeyValue{}, false), "value")
}
