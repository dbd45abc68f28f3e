package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestLifetimeIsMeasuredFromWhenARequestWasSent(t *testing.T) {
	first := time.Now()
	retry := attempt{at: first.Add(time.Second), call: &call{sent: first}}
	id := &identity{}
	id.confirm(retry, &kvoncev1.Response{Replayed: true})
	require.Equal(t, first, id.confirmed, "only the first attempt may have reached the log")
	id.confirm(retry, &kvoncev1.Response{})
	id.confirm(attempt{at: first}, &kvoncev1.Response{})
	require.Equal(t, retry.at, id.confirmed)
}
