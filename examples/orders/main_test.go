package main

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/examples/internal/logtest"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

const guide = "docs/sql/outbox.md"

func TestOrderIsStoredChargedAndShippedOnce(t *testing.T) {
	broker := brokerserver.StartNATS(t)
	server, err := sqlserver.StartPostgres("fsync=on")
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
	for range 2 {
		cmd := exec.Command("sh", "-c", doctest.Blocks(t, guide, "orders-command")[0].Text)
		cmd.Dir, cmd.Stderr = "../..", logtest.Writer(t, "504") // The provider loses a response.
		cmd.Env = append(os.Environ(), "DATABASE_URL="+server.PostgresDSN(), "NATS_URL="+broker.Addr)
		output, err := cmd.Output()
		require.NoError(t, err)
		require.Equal(t, strings.Fields(doctest.Blocks(t, guide, "orders-output")[0].Text), strings.Fields(string(output)))
	}
}

func TestGuideShowsTheTestedCode(t *testing.T) {
	doctest.Excerpts(t, "docs/sql/go.md", "examples/postgres/main_test.go",
		"examples/orders/main.go", "examples/orders/shop.go", "examples/postgres/main.go")
}
