package kvjson

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestTimesAreUTCAndOmittedIfUnknown(t *testing.T) {
	m := Message(&kvoncev1.MessageRecord{SinceUnixMs: 1_700_000_000_000}, 0)
	require.Equal(t, "2023-11-14T22:13:20.000Z", m["since"])
	require.NotContains(t, m, "created_at")
	d := DeadLetter(&kvoncev1.DeadLetter{FirstUnixMs: 1_700_000_000_001, LastUnixMs: 1_700_000_001_000}, 0, false)
	require.Equal(t, []any{"2023-11-14T22:13:20.001Z", "2023-11-14T22:13:21.000Z"}, []any{d["first_at"], d["last_at"]})
}
