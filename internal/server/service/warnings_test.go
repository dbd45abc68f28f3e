package service_test

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/server/service"
)

func TestStatusWarnsAsDataApproachesTheMemoryLimit(t *testing.T) {
	usage := health.Usage{Used: 69 << 20, Limit: 100 << 20}
	s := service.New(service.Identity{Memory: func() health.Usage { return usage }}, nil)
	require.Empty(t, s.Describe().GetWarnings())
	usage.Used = 70 << 20
	require.Len(t, s.Describe().GetWarnings(), 1)
	require.Contains(t, s.Describe().GetWarnings()[0].GetMessage(), "70% of the memory limit (70 of 100 MiB)")
	require.Equal(t, usage, s.Stats().Memory)
}

func TestStatusReportsAConflictingCluster(t *testing.T) {
	require.False(t, service.New(service.Identity{}, nil).Stats().SplitCluster)
	s := service.New(service.Identity{ConflictingCluster: func() string { return "n2 is in another cluster" }}, nil)
	require.Equal(t, "n2 is in another cluster", s.Describe().GetConflictingCluster())
	require.True(t, s.Stats().SplitCluster)
}

func TestStatusWarnsOfAnUnwritableAuditLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		log, err := audit.New("n1", audit.Options{File: filepath.Join(dir, "audit.log")}, slog.New(slog.DiscardHandler))
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go log.Run(ctx)
		s := service.New(service.Identity{}, log)
		require.Empty(t, s.Warnings())

		require.NoError(t, os.RemoveAll(dir))
		log.Add(audit.Event{})
		require.Eventually(t, func() bool { return s.Stats().AuditLogFailing }, time.Minute, time.Second)
		require.Equal(t, "audit_log", s.Describe().GetWarnings()[0].GetName())
	})
}
