package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/node"
)

func TestErrorOnWindowsRecommendsWSL(t *testing.T) {
	for _, args := range [][]string{nil, {"local"}, {"restore", "file"}, {"recover"}} {
		require.ErrorContains(t, checkPlatform("windows", args), "WSL")
		require.NoError(t, checkPlatform("darwin", args))
	}
	require.NoError(t, checkPlatform("windows", []string{"version"}))
}

func TestTraceResourceHonoursTheEnvironment(t *testing.T) {
	t.Setenv("OTEL_RESOURCE_ATTRIBUTES", "service.version=canary")
	for variable, want := range map[string]string{"": "kvonce", "orders": "orders"} {
		t.Setenv("OTEL_SERVICE_NAME", variable)
		require.Equal(t, "service.instance.id=n1,service.name="+want+",service.version=canary",
			traceResource(&node.Config{ID: "n1", Version: "1"}).String())
	}
}
