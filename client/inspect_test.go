package client

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// busyClientPage returns a page of a client that has stored another response before each read.
func busyClientPage(m *kvoncev1.ClientRead) (*kvoncev1.ClientView, error) {
	v := &kvoncev1.ClientView{State: kvoncev1.ClientView_REGISTERED, Info: &kvoncev1.ClientInfo{FirstOutstanding: 1, Window: 4}}
	if m.AfterSequence < 100 {
		v.Responses = []*kvoncev1.StoredResponse{{Sequence: m.AfterSequence + 1}}
		v.Next = &kvoncev1.ClientRead{AfterSequence: m.AfterSequence + 1}
	}
	return v, nil
}

func TestInspectClientDoesNotChaseABusyClient(t *testing.T) {
	v, err := collectClientView(1, busyClientPage)
	require.NoError(t, err)
	require.Len(t, v.Responses, 5)
}

func TestInspectClientStartsAgainIfTheClientExpires(t *testing.T) {
	reads := 0
	v, err := collectClientView(1, func(m *kvoncev1.ClientRead) (*kvoncev1.ClientView, error) {
		if reads++; reads == 1 {
			return busyClientPage(m)
		}
		verdicts := []*kvoncev1.VerdictRange{{First: m.AfterSequence + 1}}
		return &kvoncev1.ClientView{State: kvoncev1.ClientView_EXPIRED, Verdicts: verdicts}, nil
	})
	require.NoError(t, err)
	require.Empty(t, v.Responses)
	require.EqualValues(t, 1, v.Verdicts[0].First)
}
