package certs

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestExistingCAIsNotOverwritten(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, Init(dir, "test"))
	before, err := os.ReadFile(filepath.Join(dir, AuthorityKey))
	require.NoError(t, err)
	require.ErrorIs(t, Init(dir, "test"), ErrExists)
	require.ErrorIs(t, Issue(dir, "ca", Node, []string{"host"}), ErrExists)
	for _, name := range []string{"ca", "CA"} {
		require.ErrorContains(t, Renew(dir, name, Client, nil), "reserved for the CA")
	}
	after, err := os.ReadFile(filepath.Join(dir, AuthorityKey))
	require.NoError(t, err)
	require.Equal(t, before, after)
}

func TestFailedStatDoesNotPermitOverwriting(t *testing.T) {
	loop := filepath.Join(t.TempDir(), "loop")
	require.NoError(t, os.Symlink(loop, loop))
	require.Error(t, checkAbsent(loop, authorityName))
}

func TestIssueFailsWithMissingOrCorruptCA(t *testing.T) {
	for want, corrupt := range map[string]func(dir string) error{
		"is missing":      func(dir string) error { return os.Remove(filepath.Join(dir, AuthorityKey)) },
		"contains no PEM": func(dir string) error { return os.WriteFile(filepath.Join(dir, AuthorityCertificate), nil, 0o600) },
		"is not a CA key": func(dir string) error { return write(filepath.Join(dir, AuthorityKey), "PRIVATE KEY", []byte("x")) },
	} {
		dir := t.TempDir()
		require.NoError(t, Init(dir, "test"))
		require.NoError(t, corrupt(dir))
		require.ErrorContains(t, Issue(dir, "n1", Node, []string{"host"}), want)
	}
}

func TestCertificateNameCannotEscapeDirectory(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "certs")
	require.NoError(t, Init(dir, "test"))
	for _, name := range []string{"", ".", "..", "../n1"} {
		require.ErrorContains(t, Issue(dir, name, Client, nil), "not a valid file name")
		require.ErrorContains(t, Renew(dir, name, Client, nil), "not a valid file name")
	}
	entries, err := os.ReadDir(filepath.Dir(dir))
	require.NoError(t, err)
	require.Len(t, entries, 1)
}
