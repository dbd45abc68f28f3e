package main

import (
	"bytes"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

func TestOversizedTokenFileIsRejected(t *testing.T) {
	name := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(name, make([]byte, 5<<20), 0o600))
	env := []string{"KVCLIENT_ENDPOINTS=" + freeport.Address(freeport.Block(t))}
	r := kvclientWithEnv(env, "", "get", "k", "--token-file", name)
	require.Equal(t, exitUsage, r.code)
	require.Contains(t, r.stderr, "exceeds the limit of 4194304 bytes")
}

func TestOversizedLineOfAnExportNamesTheLimit(t *testing.T) {
	in := startIncident(t)
	export := `{"format":"kvonce-inbox","consumer":"` + strings.Repeat("x", 32<<20)
	r := kvclientWithEnv(in.env, export, "inbox", "import", "payments", "-")
	require.NotEqual(t, exitOK, r.code)
	require.Contains(t, r.stderr, "line 1: the line exceeds the limit of 33554432 bytes")
}

func TestBlankLinesOfAKeyListNeedNoMemory(t *testing.T) {
	list := append(bytes.Repeat([]byte("\n"), 4<<20), "key"...)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	keys, err := parseKeyList(list)
	runtime.ReadMemStats(&after)
	require.NoError(t, err)
	require.Len(t, keys, 1)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(10*len(list)))
}
