//go:build unix

package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// reopen makes later objects use the state's cluster ID and the given recipients.
func (c *storedCluster) reopen(recipients ...age.Recipient) {
	store, err := objectstore.Open(c.location)
	require.NoError(c.t, err)
	c.history = history.New(store, c.state.ClusterID(), recipients)
}

func (c *storedCluster) requireVerifies(code int, message string, flags ...string) {
	c.t.Helper()
	got, out, errs := runMain(nil, append([]string{"backup", "verify", c.location}, flags...)...)
	require.Contains(c.t, out+errs, message)
	require.Equal(c.t, code, got, errs)
}

func TestPartlyPlaintextBackupIsNotCalledEncrypted(t *testing.T) {
	c, key := storeCluster(t, t.TempDir(), fsm.ID{0xaa}), filepath.Join(t.TempDir(), "key")
	c.reopen(writeIdentity(t, key))
	c.addSegment()
	require.False(t, listClusters(t, nil, c.location)[0].Encrypted)
	c.requireVerifies(0, "only partly encrypted (1 of 2 objects are plaintext)", "--identity", key)
}

func TestVerifyWithMaxAge(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	old, current := filepath.Join(t.TempDir(), "old"), filepath.Join(t.TempDir(), "current")
	c := storeCluster(t, t.TempDir(), fsm.ID{0xaa}, writeIdentity(t, old))
	c.addSegment()
	c.reopen(writeIdentity(t, current))
	c.addSegment()
	daily := []string{"--max-age=1d", "--identity", current}
	c.requireVerifies(1, "is encrypted for another key", daily...)
	c.addBase() // like that of an idle cluster, it is dated now although the last entry is not
	c.requireVerifies(0, "some older points were not verified", daily...)
	c.requireVerifies(1, "is encrypted for another key", "--identity", current)
	c.requireVerifies(1, "but --max-age is 1ns", "--max-age=1ns", "--identity", current)
	c.requireVerifies(2, "must be positive", "--max-age=0s")
	c.requireVerifies(2, "cannot be combined", "--max-age=1h", "--to-index=1")

	require.NoError(t, os.Truncate(c.addSegment(), 0))
	c.requireVerifies(1, "is corrupt", daily...)
	c.addBase()
	c.requireVerifies(3, "the latest point restores", daily...)

	storeCluster(t, c.location, fsm.ID{0xbb})
	c.requireVerifies(2, "choose one with --from-cluster", daily...)
	c.requireVerifies(0, "the newest base is not encrypted", append(daily, "--from-cluster=bb")...)
}

// requireJobVerifies runs a deployment file's arguments and environment against an encrypted backup.
func requireJobVerifies(t *testing.T, args, env []string, keyFile, tempDir string) {
	key := filepath.Join(t.TempDir(), "key")
	recipient := writeIdentity(t, key)
	c := storeCluster(t, t.TempDir(), fsm.ID{0xaa}, recipient)
	local := strings.NewReplacer("${KVNODE_BACKUP_TO}", c.location, "$(KVNODE_BACKUP_TO)", c.location,
		keyFile, key, tempDir, t.TempDir())
	args = mapped(args, local.Replace)
	env = append(mapped(env, local.Replace), "KVNODE_BACKUP_TO="+c.location, "KVNODE_BACKUP_RECIPIENT=unused")
	code, out, errs := runMain(env, args...)
	require.Zero(t, code, errs)
	require.Contains(t, out, "verified:")

	require.NoError(t, os.Truncate(c.addSegment(), 0))
	c.addBase()
	code, _, errs = runMain(env, args...)
	require.Equal(t, 3, code, "only --max-age has this code: %s", errs)
}

func TestVerifyTimer(t *testing.T) {
	slow.Test(t)
	unit := shipped(t, "kvonce-verify.service")
	command := regexp.MustCompile(`(?m)^ExecStart=/usr/bin/kvnode (.*)$`).FindStringSubmatch(unit)[1]
	env := regexp.MustCompile(`KVNODE_\w+=\S+`).FindAllString(unit+shipped(t, "verify.env"), -1)
	requireJobVerifies(t, strings.Fields(command), env, "/etc/kvonce/backup.key", "/var/tmp")
	verifyUnit(t, unit, "/bin/true", shipped(t, "kvonce-verify.timer"))
}

func TestVerifyCronJob(t *testing.T) {
	slow.Test(t)
	var job struct {
		Spec struct {
			Job object `yaml:"jobTemplate"`
		}
	}
	readYAML(t, "kubernetes-verify.yaml", &job)
	c := job.Spec.Job.Spec.Template.Spec.Containers[0]
	require.Equal(t, "kvonce-backup", c.EnvFrom[0].SecretRef.Name)
	requireJobVerifies(t, c.Args, c.environment(strings.NewReplacer()), "/key/backup.key", "/scratch")
}
