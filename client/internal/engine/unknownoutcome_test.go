package engine

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A response that is evicted from the cache is lost, but the call still reports that the write was
// applied.
func TestResponseCacheIsBounded(t *testing.T) {
	var k responseCache
	calls := make([]*call, MaxKeptAnswers+5)
	for i := range calls {
		calls[i] = newCommand(kindWrite, Command{Op: "put", Proto: &kvoncev1.Command{}})
		calls[i].response = &kvoncev1.Response{Code: kvoncev1.Code_OK, Index: uint64(i)}
		k.add(calls[i])
	}
	require.Len(t, k.calls, MaxKeptAnswers)
	require.Nil(t, calls[4].response)
	require.Equal(t, Applied, calls[4].err.Outcome)
	require.ErrorIs(t, calls[4].err, consume.ErrAnswerGone)
	require.EqualValues(t, 4, calls[4].err.Meta.Index)
	require.NotNil(t, calls[5].response)

	large := newCommand(kindWrite, Command{Op: "put", Proto: &kvoncev1.Command{}})
	large.response = &kvoncev1.Response{Message: string(make([]byte, MaxKeptBytes))}
	k.add(large)
	require.Empty(t, k.calls)
	require.Zero(t, k.bytes)
	require.ErrorIs(t, large.err, consume.ErrAnswerGone)
}
