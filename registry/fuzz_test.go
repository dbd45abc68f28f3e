package registry

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/cow"
)

// FuzzLoad checks that Load never panics, that an accepted record re-encodes to the same bytes, and
// that the registry's invariants still hold.
func FuzzLoad(f *testing.F) {
	f.Add(byte(KindClient), sampleClient().Append(nil))
	f.Add(byte(KindResponse), sampleResponse().Append(nil))
	f.Add(byte(KindTombstone), sampleTombstone().Append(nil))
	other := sampleClient()
	other.ID, other.Verifier, other.Ordered = 77, verifierOf("c"), false
	f.Add(byte(KindClient), other.Append(nil))
	f.Fuzz(func(t *testing.T, kind byte, record []byte) {
		r := registryWithClient(t)
		if r.Load(kind, record) != nil {
			return
		}
		found := false
		r.Records(func(k byte, rec cow.Record) bool {
			found = found || (k == kind && string(rec.Append(nil)) == string(record))
			return true
		})
		require.True(t, found, "a loaded record must re-encode to the same bytes")
		checkInvariants(t, r)
		require.Equal(t, r.Digest(), reload(t, r).Digest())
	})
}
