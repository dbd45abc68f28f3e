//go:build unix

package main

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

func TestRestoreSavesBackupDirOrWarnsThatBackupsAreOff(t *testing.T) {
	const warning = "Backups are off"
	dir, list := t.TempDir(), "--initial-cluster=n1="+freeport.Address(freeport.Block(t)+1)
	file, config, backups := filepath.Join(dir, "backup"), filepath.Join(dir, "kvnode.yaml"), filepath.Join(dir, "scheduled")
	require.NoError(t, os.WriteFile(file, sampleBackup(t), 0o600))
	require.NoError(t, os.WriteFile(config, []byte("backup-dir: "+backups), 0o600))
	for _, flag := range []string{"--backup-dir=" + backups, "--config=" + config} {
		data := "--data-dir=" + t.TempDir()
		code, out, errs := runMain(nil, "restore", file, "--id=n1", data, list, flag)
		require.Zero(t, code, errs)
		require.NotContains(t, out, warning)
		code, out, errs = runMain(nil, "config", "show", "--id=n1", data)
		require.Zero(t, code, errs)
		require.Contains(t, out, "backup-dir: "+backups)
	}
	code, out, errs := runMain(nil, "restore", file, "--id=n1", "--data-dir="+t.TempDir(), list)
	require.Zero(t, code, errs)
	require.Contains(t, out, warning)
}

func TestInstructionsAfterRestoreReflectConfigFile(t *testing.T) {
	const hint = "needs a certificate"
	s, genesis := fsm.New(), fsm.Genesis{ClusterName: "shop", Settings: fsm.DefaultSettings()}
	genesis.Settings[fsm.RequireTLS] = 1
	_, err := s.Apply(7, 3, (&fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemGenesis, Genesis: genesis}}}).Encode(nil))
	require.NoError(t, err)
	var content bytes.Buffer
	require.NoError(t, backup.Write(&content, s, "n1", "test", time.Now()))
	dir, list := t.TempDir(), "--initial-cluster=n1="+freeport.Address(freeport.Block(t)+1)
	file, config := filepath.Join(dir, "backup"), filepath.Join(dir, "kvnode.yaml")
	require.NoError(t, os.WriteFile(file, content.Bytes(), 0o600))
	restore := func(yaml string) string {
		require.NoError(t, os.WriteFile(config, []byte(yaml), 0o600))
		code, out, errs := runMain(nil, "restore", file, "--data-dir="+t.TempDir(), list, "--config="+config)
		require.Zero(t, code, errs)
		return out
	}

	require.Contains(t, restore("id: n1"), hint)
	out := restore("id: n1\ntls-cert: n1.crt\ntls-key: n1.key\ntls-ca: ca.crt")
	require.NotContains(t, out, hint)
	require.Regexp(t, `(?m)^  kvnode --id n1 .* --config `+regexp.QuoteMeta(config)+`$`, out)
}
