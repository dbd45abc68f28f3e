package service

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestRestrictedStatusHidesTheContinuousBackup(t *testing.T) {
	const location = "s3://secret"
	full := New(Identity{
		ContinuousBackup: func() *kvoncev1.ContinuousBackup { return &kvoncev1.ContinuousBackup{Location: location} },
		OutputWarnings:   func() []health.Warning { return []health.Warning{{Name: "backup_broken", Message: location}} },
	}, nil).Describe()
	require.Contains(t, full.String(), location)
	require.NotContains(t, restricted(full).String(), location)
}
