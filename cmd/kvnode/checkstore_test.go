package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/testkit/s3server"
)

func TestConfigCheckTestsADirectoryStoreOnRequest(t *testing.T) {
	dir := t.TempDir()
	store := filepath.Join(dir, "mount", "store")
	code, errs := runConfigIn(dir, "check", "--backup-to", store)
	require.Zero(t, code, errs)
	require.NoDirExists(t, store)

	code, errs = runConfigIn(dir, "check", "--backup-to", store, "--test-backup-store")
	require.Zero(t, code, errs)
	require.Contains(t, errs, store+" does not exist")
	require.NoDirExists(t, filepath.Dir(store))

	require.NoError(t, os.MkdirAll(store, 0o700))
	code, errs = runConfigIn(dir, "check", "--backup-to", store, "--test-backup-store")
	require.Zero(t, code, errs)
	require.Empty(t, errs)
	entries, err := os.ReadDir(store)
	require.NoError(t, err)
	require.Empty(t, entries)

	for want, args := range map[string][]string{"needs --backup-to": {"check"}, "config check": {"show", "--backup-to", store}} {
		code, errs = runConfigIn(dir, append(args, "--test-backup-store")...)
		require.Equal(t, node.ExitUsage, code)
		require.Contains(t, errs, want)
	}
}

func TestConfigCheckContactsABucketOnlyOnRequest(t *testing.T) {
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprint(w, "<Error><Code>AccessDenied</Code></Error>")
	}))
	defer server.Close()
	args := []string{"config", "check", "--id=n1", "--join", "--data-dir=" + t.TempDir(), "--backup-to=s3://bucket?endpoint=" + server.URL}
	code, _, errs := runMain(s3server.Env(server.URL), args...)
	require.Zero(t, code, errs)
	require.Zero(t, requests.Load())

	code, _, errs = runMain(s3server.Env(server.URL), append(args, "--test-backup-store")...)
	require.Equal(t, node.ExitOther, code)
	require.Contains(t, errs, "cannot write a test object, which needs s3:PutObject")
	require.NotContains(t, errs, s3server.SecretKey)
}

func TestConfigCheckWarnsOfARecipientWithoutALocation(t *testing.T) {
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	code, errs := runConfigIn(t.TempDir(), "check", "--backup-recipient", key.Recipient().String())
	require.Zero(t, code, errs)
	require.Contains(t, errs, "warning: --backup-recipient has no effect without --backup-to")
}

func TestConfigCheckRejectsALocationInTheDataDirectory(t *testing.T) {
	dir := t.TempDir()
	for name, want := range map[string]int{"n1": node.ExitUsage, "n1/store": node.ExitUsage, "n1-store": 0} {
		code, errs := runConfigIn(dir, "check", "--backup-to", filepath.Join(dir, "new", name))
		require.Equal(t, want, code, "%s: %s", name, errs)
	}
}
