package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/wire/certs"
)

// kvclient uses the CA of the local cluster in the working directory, unless --tls-ca specifies
// another CA or is explicitly empty. If a connection with the detected CA fails, a hint mentions
// that CA.
func TestLocalClusterCAIsDetectedInWorkingDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	port := freeport.Block(t)
	require.NoError(t, certs.Init(filepath.Join("kvonce-data", "certs"), "test"))
	state := fmt.Sprintf(`{"format":1,"nodes":1,"base_port":%d}`, port)
	require.NoError(t, os.WriteFile(filepath.Join("kvonce-data", "local.json"), []byte(state), 0o600))
	const hint = "using TLS because kvonce-data/certs/ca.crt"
	get := []string{"get", "k", "--timeout", "100ms", "--endpoints", freeport.Address(port + 1)}
	for _, c := range []struct {
		env   []string
		more  string
		found bool
	}{
		{nil, "--consistency=linearizable", true},
		{[]string{"KVCLIENT_TLS_CA="}, "--consistency=linearizable", true},
		{nil, "--output=json", false}, // JSON output suppresses hints
		{nil, "--tls-ca=", false},
		{nil, "--tls-ca=kvonce-data/certs/ca.crt", false},
		{[]string{"KVCLIENT_TLS_CA=kvonce-data/certs/ca.crt"}, "--consistency=linearizable", false},
		{nil, "--endpoints=" + freeport.Address(port+2), false},
	} {
		r := kvclientWithEnv(c.env, "", append(get[:len(get):len(get)], c.more)...)
		require.Equal(t, exitUnavailable, r.code, r.stderr)
		require.Equal(t, c.found, strings.Contains(r.stderr, hint), "%v: %s", c, r.stderr)
	}
}
