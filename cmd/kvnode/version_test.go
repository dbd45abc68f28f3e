package main

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// These binaries are built by go run, which embeds no version control information.
func TestBinariesReportTheirVersion(t *testing.T) {
	slow.Test(t)
	for _, program := range []string{clustertest.Build(t), clustertest.BuildClient(t)} {
		out, err := exec.Command(program, "version").Output()
		require.NoError(t, err)
		require.Equal(t, cli.Version(), strings.Fields(string(out))[1], "%s", out)
	}
}
