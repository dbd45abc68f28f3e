package service

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestOnlyABatchOfCompletionsUsesTheControlShare(t *testing.T) {
	request := func(messages ...*kvoncev1.BatchMessage) *kvoncev1.Request {
		batch := &kvoncev1.Command_ProcessBatch{ProcessBatch: &kvoncev1.ProcessBatch{Messages: messages}}
		return &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: &kvoncev1.Command{Kind: batch}}}
	}
	complete := &kvoncev1.BatchMessage{Complete: &kvoncev1.Complete{}}
	require.True(t, isControl(request(complete, complete)))
	require.False(t, isControl(request(complete, &kvoncev1.BatchMessage{Begin: &kvoncev1.Begin{}})))
	require.False(t, isControl(request(complete, &kvoncev1.BatchMessage{Process: &kvoncev1.Process{}})))
}
