//go:build unix

package main

import (
	"archive/zip"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// unprivilegedHost runs kvnode as a user to whom file permissions apply, even if the test is root's.
type unprivilegedHost struct {
	t   *testing.T
	dir string
}

func newUnprivilegedHost(t *testing.T) unprivilegedHost {
	dir, err := os.MkdirTemp("/tmp", "kvonce-host-") // TMPDIR may be closed to other users
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	binary, err := os.ReadFile(clustertest.Build(t))
	require.NoError(t, err)
	syscall.ForkLock.RLock() // a process that inherits the open file would make it too busy to execute
	defer syscall.ForkLock.RUnlock()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "kvnode"), binary, 0o700))
	return unprivilegedHost{t, dir}
}

// start gives the user all files of the host, and starts kvnode.
func (h unprivilegedHost) start(args ...string) *program {
	cmd := exec.Command(filepath.Join(h.dir, "kvnode"), args...)
	if os.Geteuid() == 0 {
		const nobody = 65534
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
		require.NoError(h.t, filepath.WalkDir(h.dir, func(path string, _ fs.DirEntry, _ error) error {
			return os.Chown(path, nobody, nobody)
		}))
	}
	cmd.Dir = h.dir
	_, err := cmd.StdinPipe() // for --parent-pipe
	require.NoError(h.t, err)
	return startCommand(h.t, cmd)
}

func TestStoreTestNeedsAccessToTheClustersDirectory(t *testing.T) {
	slow.Test(t)
	h := newUnprivilegedHost(t)
	store := filepath.Join(h.dir, "store")
	clusterDir := func(id byte) string {
		return filepath.Join(store, storeCluster(t, store, fsm.ID{id}).history.Prefix())
	}
	own := clusterDir(0xaa)
	manifests, err := filepath.Glob(own + "/base/*.manifest")
	require.NoError(t, err)
	identity := `{"format":3,"id":"n1","cluster_name":"kvonce","cluster":"` + filepath.Base(own) + `"}`
	require.NoError(t, os.Mkdir(filepath.Join(h.dir, "member"), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(h.dir, "member", "node.json"), []byte(identity), 0o600))
	checkWith := func(path string, mode fs.FileMode, code int, flags ...string) string {
		require.NoError(t, os.Chmod(path, mode))
		defer func() { require.NoError(t, os.Chmod(path, 0o700)) }()
		p := h.start(append([]string{"config", "check", "--id=n1", "--backup-to", store, "--test-backup-store"}, flags...)...)
		p.requireExit(code)
		return p.out.String()
	}
	const remedy, founder = "the same user ID on every host", "--initial-cluster=n1=127.0.0.1:4201"

	require.Contains(t, checkWith(own, 0, 1, "--join"), remedy)
	require.Contains(t, checkWith(own, 0, 0, founder), remedy, "a new cluster gets only a warning")

	other := clusterDir(0xbb)
	require.Contains(t, checkWith(own, 0, 1, "--data-dir=member", founder), remedy)
	require.Contains(t, checkWith(own, 0o500, 1, "--data-dir=member", founder), remedy)
	require.Contains(t, checkWith(manifests[0], 0, 1, "--data-dir=member", founder), remedy)
	require.NotContains(t, checkWith(other, 0, 0, "--data-dir=member", founder), remedy)
	require.Contains(t, checkWith(other, 0, 0, "--join"), remedy, "the node may join the readable cluster")
}

func TestBackupsStartWhenTheirDirectoryAppears(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for name, below := range map[string]string{"missing": "backups", "empty mount point": ""} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newUnprivilegedHost(t)
			mount := filepath.Join(h.dir, "mount")
			require.NoError(t, os.Mkdir(mount, 0o500))
			dir := filepath.Join(mount, below)
			args := append(nodeArgs(h.dir, freeport.Block(t)), "--backup-to", dir, "--backup-dir", dir, "--backup-every=10s")
			p := h.start(withFastElection(args)...)
			p.awaitOutput("cannot maintain the bases")
			p.awaitOutput("scheduled backup failed")

			require.NoError(t, os.Chmod(mount, 0o700))
			p.awaitOutput("base stored")
			p.awaitOutput("backup created")
			require.NotEmpty(t, listClusters(t, nil, dir)[0].Ranges)
		})
	}
}

// backupWithArchivedMessages returns the location of a continuous backup that a release wrote.
func backupWithArchivedMessages(t *testing.T) string {
	record, err := zip.OpenReader("../../internal/testkit/released/record/testdata/6b3b6c8/data.zip")
	require.NoError(t, err)
	defer record.Close()
	files, err := fs.Sub(record, "continuous-plain")
	require.NoError(t, err)
	location := t.TempDir()
	require.NoError(t, os.CopyFS(location, files))
	return location
}

func TestVerifyAndRestoreOnAFullDiskNameTheirDirectory(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	location := backupWithArchivedMessages(t)
	for _, args := range [][]string{
		{"backup", "verify", location, "--temp-dir"},
		{"backup", "verify", location, "--max-age=1h", "--temp-dir"},
		{"restore", location, "--id=n1", "--initial-cluster=n1=" + freeport.Address(freeport.Block(t)+1), "--data-dir"},
	} {
		// A limit on the size of files makes writes fail, and needs no privileges.
		limited := append([]string{"-c", `ulimit -f 1 && exec "$@"`, "sh", clustertest.Build(t)}, args...)
		p := startBinary(t, "sh", append(limited, t.TempDir())...)
		p.requireExit(1)
		require.NotContains(t, p.out.String(), "restart the node")
		require.NotContains(t, p.out.String(), "problem:", "the backup is intact")
		require.Contains(t, p.out.String(), syscall.EFBIG.Error())
		require.Contains(t, p.out.String(), "choose another directory with "+args[len(args)-1])
	}
}
