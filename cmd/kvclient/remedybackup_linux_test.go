package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// backupView is the part of a node's status that describes its continuous backup.
type backupView struct {
	ClusterID string `json:"cluster_id"`
	Applied   uint64 `json:"applied_index"`
	Warnings  []struct{ Name string }
	Backup    struct {
		State, Error string
		LagMs        uint64 `json:"lag_ms"`
		Shipped      uint64 `json:"shipped_index"`
		Base         uint64 `json:"base_index"`
	} `json:"continuous_backup"`
}

// awaitBackup waits until the cluster is healthy and its first node's view meets a condition.
func (s *site) awaitBackup(condition func(backupView) bool) (view backupView) {
	s.t.Helper()
	s.eventually(func(t *assert.CollectT) {
		var status struct{ Nodes []backupView }
		r := s.try("status --json")
		require.Equal(t, exitOK, r.code, r.stderr)
		require.NoError(t, json.Unmarshal([]byte(r.stdout), &status))
		view = status.Nodes[0]
		require.True(t, condition(view), r.stdout)
	})
	return view
}

func backupIsCurrent(v backupView) bool {
	return v.Backup.State == "current" && v.Backup.LagMs == 0 && v.Backup.Error == ""
}

// ship writes a key, and waits until the store has it.
func (s *site) ship() backupView {
	s.t.Helper()
	before := s.awaitBackup(func(backupView) bool { return true })
	s.works("put k v")
	return s.awaitBackup(func(v backupView) bool { return backupIsCurrent(v) && v.Backup.Shipped > before.Applied })
}

// warnsOfBackup waits until the first node reports a documented warning.
func (s *site) warnsOfBackup(name string) {
	s.t.Helper()
	s.documented(name)
	s.awaitBackup(func(v backupView) bool { return len(v.Warnings) > 0 && v.Warnings[0].Name == name })
}

// obstruct puts a file in place of a directory, which stops even root from using it.
func (s *site) obstruct(dir string) (repair func()) {
	aside, link := s.path("aside"), s.path("link")
	require.NoError(s.t, os.MkdirAll(dir, 0o700))
	require.NoError(s.t, os.Rename(dir, aside))
	require.NoError(s.t, os.WriteFile(dir, nil, 0o600))
	return func() { // Only a link can replace the file atomically, while the node keeps retrying.
		require.NoError(s.t, os.Symlink(aside, link))
		require.NoError(s.t, os.Rename(link, dir))
	}
}

// preventBases puts a dangling link in place of the bases' directory, which then lists as empty.
func (s *site) preventBases(clusterID string) (repair func()) {
	dir := s.path("store/" + clusterID + "/base")
	require.NoError(s.t, os.MkdirAll(filepath.Dir(dir), 0o700))
	require.NoError(s.t, os.Symlink(s.path("nowhere"), dir))
	return func() { require.NoError(s.t, os.Remove(dir)) }
}

// The warnings that take a minute to appear are checked in internal/server/node.
func TestContinuousBackupRemedies(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"unusable store": func(t *testing.T, s *site) {
			h := s.cluster(1, "--backup-to=@mount/store")[0]
			s.ship()
			h.kill() // A running node could recreate the directory while it is being replaced.
			repair := s.obstruct(s.path("mount"))
			h.start("")
			s.works("put k v")
			s.awaitBackup(func(v backupView) bool { return v.Backup.Error != "" && v.Backup.LagMs > 0 })
			require.Contains(t, s.works("status"), s.documented("the last attempt failed"))
			repair()
			require.Empty(t, s.ship().Warnings)
		},
		"no base": func(t *testing.T, s *site) {
			h := s.cluster(1, "")[0]
			id := s.awaitBackup(func(backupView) bool { return true }).ClusterID
			repair := s.preventBases(id)
			h.start("--backup-to=@store")
			s.awaitBackup(func(v backupView) bool { return v.Backup.State == "starting" && v.Backup.Error != "" })
			repair()
			require.NotZero(t, s.ship().Backup.Base)
		},
		"deleted segment": func(t *testing.T, s *site) {
			h := s.cluster(1, "--backup-to=@store --trailing-entries=0")[0]
			s.awaitBackup(backupIsCurrent)
			lost := s.ship()
			s.ship()
			h.start("--backup-to= --trailing-entries=0")
			s.awaitBackup(func(backupView) bool { return true })
			s.works("put k v")
			s.kvnode("admin snapshot --data-dir @n1") // Otherwise the node would upload the entries again.
			h.kill()
			segments, err := filepath.Glob(s.path(fmt.Sprintf("store/*/log/*/%020d*", lost.Backup.Shipped)))
			require.NoError(t, err)
			require.Len(t, segments, 1)
			require.NoError(t, os.Remove(segments[0]))
			h.start("--backup-to=@store")
			s.documented("backup_broken")
			repaired := s.ship()
			require.Greater(t, repaired.Backup.Base, lost.Backup.Shipped)
			require.Empty(t, repaired.Warnings)
		},
		"conflict and another location": func(t *testing.T, s *site) {
			s.rollBack()("--backup-to=@other")
			require.Empty(t, s.ship().Warnings)
		},
		"conflict and resume": func(t *testing.T, s *site) {
			s.rollBack()
			s.kvnode(s.documented("admin backup-resume") + " --data-dir @n1")
			resumed := s.ship()
			require.Empty(t, resumed.Warnings)
			s.kvnode("admin backup-base --data-dir @n1")
			require.Greater(t, s.ship().Backup.Base, resumed.Backup.Base)
			s.kvnode("backup verify @store")
			s.awaitFile("audit", `(?s)admin backup-resume.*/aside/.*admin backup-base`)
		},
		"ended": func(t *testing.T, s *site) {
			h := s.cluster(1, "--audit-log=@audit")[0]
			h.start("--backup-to=@store")
			s.awaitFile("n1/backup-expected.json", "/store")
			h.kill()
			require.NoError(t, os.Remove(s.path("n1/backup.yaml")))
			h.start("")
			s.awaitBackup(func(v backupView) bool { return v.Backup.State == "" })
			s.awaitFile("n1/backup-expected.json", "/store")
			s.kvnode(s.documented("admin backup-off") + " --data-dir @n1")
			s.awaitFile("n1/backup-expected.json", `"location":""`)
			s.awaitFile("audit", "admin backup-off")
		},
	})
}

// rollBack starts a node from an older copy of its data directory, and waits for the conflict.
func (s *site) rollBack() (restart func(flags string)) {
	h := s.cluster(1, "--backup-to=@store --backup-retention=1m --audit-log=@audit")[0]
	h.kill()
	require.NoError(s.t, os.Remove(s.path("n1/admin.sock")))
	require.NoError(s.t, os.CopyFS(s.path("copy"), os.DirFS(s.path("n1"))))
	h.start("")
	s.ship()
	h.wipe()
	require.NoError(s.t, os.Rename(s.path("copy"), s.path("n1")))
	h.start("")
	s.warnsOfBackup("backup_conflict")
	return func(flags string) { h.start(flags) }
}

func (s *site) awaitFile(name, pattern string) {
	s.t.Helper()
	s.eventually(func(t *assert.CollectT) {
		text, err := os.ReadFile(s.path(name))
		require.NoError(t, err)
		require.Regexp(t, pattern, string(text))
	})
}
