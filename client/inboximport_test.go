package client

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/transfer"
)

func TestRetentionRemedyDoesNotLeaveEntitiesShorterThanKeys(t *testing.T) {
	const day = 24 * 60 * 60 * 1000
	remedy := new(importTarget).RetentionRemedy(transfer.Header{RetentionMs: 30 * day, ResultRetentionMs: day, EntityRetentionMs: 14 * day})
	require.Contains(t, remedy, "--retention 30d --result-retention 1d --entity-retention 30d")
}
