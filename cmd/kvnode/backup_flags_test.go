//go:build unix

package main

import (
	"os"
	"path/filepath"
	"testing"

	"filippo.io/age"
	"github.com/stretchr/testify/require"
)

// restoreWith restores a sample backup with the given flags, and returns the data directory.
func restoreWith(t *testing.T, flags ...string) (data string, code int, output string) {
	file, data := filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "data")
	require.NoError(t, os.WriteFile(file, sampleBackup(t), 0o600))
	args := []string{"restore", file, "--id=n1", "--data-dir=" + data, "--initial-cluster=n1=127.0.0.1:4201", "--cluster-name=copy"}
	code, out, errs := runMain(nil, append(args, flags...)...)
	return data, code, out + errs
}

func TestContinuousBackupFlagsAreSavedWhereOlderVersionsIgnoreThem(t *testing.T) {
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	data, code, output := restoreWith(t, "--backup-to=relative", "--backup-recipient="+key.Recipient().String(), "--backup-retention=30d")
	require.Zero(t, code, output)
	require.NotContains(t, output, "Backups are off")
	old, err := os.ReadFile(filepath.Join(data, flagsFile))
	require.NoError(t, err)
	require.NotContains(t, string(old), "backup")

	absolute, err := filepath.Abs("relative")
	require.NoError(t, err)
	code, out, errs := runMain(nil, "config", "show", "--id=n1", "--data-dir="+data)
	require.Zero(t, code, errs)
	for _, want := range []string{"backup-to: " + absolute + " # backup.yaml", key.Recipient().String(), "backup-retention: 720h"} {
		require.Contains(t, out, want)
	}
	code, out, errs = runMain(nil, "config", "show", "--id=n1", "--data-dir="+data, "--backup-to=")
	require.Zero(t, code, errs)
	require.Contains(t, out, `backup-to: ""`)
}

func TestInvalidContinuousBackupFlagsAreRejectedWithoutRevealingSecrets(t *testing.T) {
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	for want, args := range map[string][]string{
		"is a private key":   {"--backup-recipient=" + key.String()}, // It would be saved even without a location.
		"--backup-to":        {"--backup-to=s3://user:hunter2@bucket/prefix?endpoint=http://127.0.0.1:1"},
		"--backup-recipient": {"--backup-to=dir", "--backup-recipient=" + key.String()},
		"--backup-retention": {"--backup-to=dir", "--backup-retention=0"},
	} {
		data, code, output := restoreWith(t, args...)
		require.Equal(t, 2, code, output)
		require.Contains(t, output, want)
		require.NoDirExists(t, data)
		code, out, errs := runMain(nil, append([]string{"config", "show", "--id=n1", "--join", "--data-dir=" + data}, args...)...)
		require.Equal(t, 2, code)
		require.Contains(t, errs, want)
		require.NotContains(t, output+out+errs, "hunter2")
		require.NotContains(t, output+out+errs, key.String())
	}
}
