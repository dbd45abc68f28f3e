package client

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestInboxTimesAreUTCOrZero(t *testing.T) {
	at := time.Date(2023, 11, 14, 22, 13, 20, 0, time.UTC)
	ms := uint64(at.UnixMilli())
	m := messageRecordOf(&kvoncev1.MessageRecord{SinceUnixMs: ms}, 0)
	d := deadLetterOf("payments", &kvoncev1.DeadLetter{FirstUnixMs: ms, LastUnixMs: ms + 1000}, 0)
	require.Equal(t, []time.Time{at, {}, at, at.Add(time.Second)}, []time.Time{m.Since, m.CreatedAt, d.FirstAt, d.LastAt})
}
