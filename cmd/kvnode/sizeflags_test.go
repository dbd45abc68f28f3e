package main

import (
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli"
)

func TestEverySizeFlagAcceptsUnits(t *testing.T) {
	fs := new(nodeOptions).flags()
	var checked []string
	fs.VisitAll(func(f *pflag.Flag) {
		if strings.HasSuffix(f.Name, "-bytes") || strings.Contains(f.Usage, "`size`") {
			require.NoError(t, cli.Parse(fs, []string{"--" + f.Name + "=2MiB"}))
			require.Equal(t, "2097152", f.Value.String(), f.Name)
			checked = append(checked, f.Name)
		}
	})
	require.Contains(t, checked, "watch-history-bytes")
}
