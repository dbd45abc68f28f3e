//go:build unix

package main

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/s3server"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// storedCluster is a continuous backup in a directory. Entry i has revision i-1 and is dated i seconds
// after 2027-01-15T08:00:00Z.
type storedCluster struct {
	t        *testing.T
	location string
	history  *history.History
	state    *fsm.State
	peers    string
}

func storeCluster(t *testing.T, location string, id fsm.ID, recipients ...age.Recipient) *storedCluster {
	store, err := objectstore.Open(location)
	require.NoError(t, err)
	c := &storedCluster{t, location, history.New(store, id, recipients), fsm.New(), "n1=" + freeport.Address(freeport.Block(t)+1)}
	c.apply(fsm.Item{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{ClusterName: "shop", ClusterID: id, Settings: fsm.DefaultSettings()}})
	c.addBase()
	return c
}

func (c *storedCluster) apply(item fsm.Item) raft.Log {
	index := c.state.Index() + 1
	e := fsm.Entry{Wall: (1_800_000_000 + index) * 1000, Items: []fsm.Item{item}}
	_, err := c.state.Apply(index, 1, e.Encode(nil))
	require.NoError(c.t, err)
	return raft.Log{Index: index, Term: 1, Type: raft.LogCommand, Data: e.Encode(nil)}
}

func (c *storedCluster) addBase() {
	var file bytes.Buffer
	require.NoError(c.t, backup.Write(&file, c.state, "n1", "test", time.Now()))
	_, err := c.history.PutBase(c.t.Context(), c.state, time.Now(), &file)
	require.NoError(c.t, err)
}

// addSegment stores two writes without a checkpoint, and returns the segment's file.
func (c *storedCluster) addSegment() string {
	put := fsm.Command{Kind: fsm.Put, Op: fsm.Op{Kind: fsm.Put, Key: []byte("k")}}
	item := fsm.Item{Kind: fsm.ItemUnregistered, Command: put.Encode()}
	s, err := c.history.PutSegment(c.t.Context(), []raft.Log{c.apply(item), c.apply(item)}, nil)
	require.NoError(c.t, err)
	return filepath.Join(c.location, s.Name)
}

func (c *storedCluster) restoreArgs(dataDir string, flags []string) []string {
	return append([]string{"restore", c.location, "--id=n1", "--data-dir", dataDir, "--initial-cluster", c.peers}, flags...)
}

func (c *storedCluster) restore(flags ...string) string {
	c.t.Helper()
	code, out, errs := runMain(nil, c.restoreArgs(filepath.Join(c.t.TempDir(), "data"), flags)...)
	require.Zero(c.t, code, errs)
	return out
}

func (c *storedCluster) requireRejected(code int, message string, flags ...string) {
	c.t.Helper()
	dir := filepath.Join(c.t.TempDir(), "data")
	got, _, errs := runMain(nil, c.restoreArgs(dir, flags)...)
	require.Contains(c.t, errs, message)
	require.Equal(c.t, code, got)
	require.NoDirExists(c.t, dir)
}

var newClusterLine = regexp.MustCompile(`(?m)^cluster  (\w+) `)

func TestRestoreSelectsAPointAndACluster(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := storeCluster(t, t.TempDir(), fsm.ID{0xaa})
	c.addSegment()
	c.addSegment()
	for _, point := range []string{"--to-index=4", "--to-revision=3", "--to-time=2027-01-15 05:00:04.9 -0300"} {
		c.requireRejected(2, "remove --pause-consumers=false", point, "--pause-consumers=false")
		require.Contains(t, c.restore(point), "index    4\ntime     2027-01-15T08:00:04.000Z\nrevision 3\n")
	}
	c.requireRejected(2, "must be a time with a zone", "--to-time=2027-01-15T08:00:04")
	c.requireRejected(2, "--to-revision and --to-index cannot be combined", "--to-index=4", "--to-revision=3")
	c.requireRejected(1, "restorable: index 1 (2027-01-15T08:00:01.000Z, revision 0) to index 5", "--to-time=2027-01-16 00:00 UTC")

	latest := c.restore()
	require.Contains(t, latest, "  --from-cluster aa000000000000000000000000000000 --to-index 5\n")
	c.addBase()
	storeCluster(t, c.location, fsm.ID{0xbb})
	c.requireRejected(2, "holds 2 clusters; choose one with --from-cluster ID:\ncluster aa00")
	c.requireRejected(1, "holds no backup of cluster cc", "--from-cluster=cc")
	require.Equal(t, latest[:strings.Index(latest, "keys")], c.restore("--from-cluster=AA", "--to-revision=4")[:strings.Index(latest, "keys")],
		"the new ID and digest do not depend on the base")
}

func TestRestorePausesConsumersIfTheBackupLacksItsLastSegments(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := storeCluster(t, t.TempDir(), fsm.ID{0xaa})
	c.addSegment()
	for _, segment := range []string{c.addSegment(), c.addSegment()} {
		require.NoError(t, os.Remove(segment))
	}
	for _, flags := range [][]string{nil, {"--cluster-name=clone"}} {
		require.Contains(t, c.restore(flags...), "Then resume them:\n  kvclient inbox resume --all\n")
	}
}

func TestSecondRestoreOfAPointNeedsANewToken(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := storeCluster(t, t.TempDir(), fsm.ID{0xaa})
	c.addSegment()
	var id fsm.ID
	_, err := hex.Decode(id[:], []byte(newClusterLine.FindStringSubmatch(c.restore())[1]))
	require.NoError(t, err)

	elsewhere := storeCluster(t, t.TempDir(), id)
	c.requireRejected(1, "a new --cluster-token", "--backup-to", elsewhere.location)

	// A member that is waiting for the others has taken a base of the restored state.
	store, err := objectstore.Open(c.location)
	require.NoError(t, err)
	c.history = history.New(store, id, nil)
	c.addBase()
	c.restore("--from-cluster=aa00000")
	c.addSegment()
	c.requireRejected(1, "a new --cluster-token", "--from-cluster=aa00000")
	c.restore("--from-cluster=aa00000", "--cluster-token=2")
	c.restore("--from-cluster=aa00000", "--cluster-name=clone")
}

func TestDamagedBackupIsListedVerifiedAndRestoredUpToTheHole(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c, temp := storeCluster(t, t.TempDir(), fsm.ID{0xaa}), t.TempDir()
	c.addSegment()
	digest, missing := c.state.Digest(), c.addSegment()
	c.addSegment()
	code, out, errs := runMain(nil, "backup", "verify", c.location, "--temp-dir", temp)
	require.Zero(t, code, errs)
	require.Contains(t, out, "verified:   up to index 7")
	require.NoError(t, os.Remove(missing))

	_, out, _ = runMain(nil, "backup", "list", c.location)
	require.Contains(t, out, "incomplete: the backup holds entries up to 7, but entry 4 is missing")
	listed := listClusters(t, nil, c.location)[0]
	require.Equal(t, []uint64{3, 7}, []uint64{listed.Ranges[0].To.Index, listed.UnreachableIndex})
	code, out, _ = runMain(nil, "backup", "verify", c.location, "--temp-dir", temp, "-o", "json")
	require.Equal(t, 1, code)
	require.Contains(t, out, fmt.Sprintf(`"revision":2,"digest":"%016x","keys":1,"messages":0}],"problems":["the backup holds`, digest))
	left, err := os.ReadDir(temp)
	require.NoError(t, err)
	require.Empty(t, left)

	c.requireRejected(1, "restore it with --to-index 3")
	c.restore("--to-index", "3")
}

func listClusters(t require.TestingT, env []string, location string) []listingJSON {
	code, out, errs := runMain(env, "backup", "list", location, "-o", "json")
	require.Zero(t, code, errs)
	var listing struct{ Clusters []listingJSON }
	require.NoError(t, json.Unmarshal([]byte(out), &listing))
	return listing.Clusters
}

func writeIdentity(t *testing.T, file string) age.Recipient {
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, "# public key: %s\n%s\n", key.Recipient(), key), 0o600))
	return key.Recipient()
}

func TestRestoreExplainsAWrongKeyOrLocation(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	dir := t.TempDir()
	right, wrong := filepath.Join(dir, "right.key"), filepath.Join(dir, "wrong.key")
	writeIdentity(t, wrong)
	c := storeCluster(t, t.TempDir(), fsm.ID{0xaa}, writeIdentity(t, right))
	c.requireRejected(1, "pass the file with its private key as --identity")
	c.requireRejected(1, "is encrypted for another key", "--identity", wrong)
	c.requireRejected(2, "is not an age identity file", "--identity", "main.go")
	c.restore("--identity", wrong, "--identity", right)

	c.location = filepath.Join(c.location, c.history.Prefix())
	c.requireRejected(1, "remove the cluster ID from the end of the location")
	c.location = dir
	c.requireRejected(1, "holds no continuous backup; use the location that the nodes have as --backup-to")
	file := filepath.Join(dir, "kvonce-aa000000-20270115T080000Z.backup")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	c.requireRejected(1, "but files from --backup-dir; pass one of them, such as "+filepath.Base(file))
	c.location = file
	c.requireRejected(2, "a backup file holds only one point", "--to-index=1")
}

func TestRestoreOfAnEncryptedBackupAsksForARecipient(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	key := filepath.Join(t.TempDir(), "backup.key")
	recipient := writeIdentity(t, key)
	c := storeCluster(t, t.TempDir(), fsm.ID{0xaa}, recipient)
	out := c.restore("--identity", key)
	assert.Contains(t, out, "--backup-recipient")
	assert.Contains(t, out, ", must be the same on all nodes")

	warnings := func(c *storedCluster, flags ...string) string {
		code, _, errs := runMain(nil, c.restoreArgs(t.TempDir(), append(flags, "--identity", key, "--backup-to", c.location))...)
		require.Zero(t, code, errs)
		return errs
	}
	assert.Contains(t, warnings(c), "warning: this backup is encrypted")
	assert.Empty(t, warnings(c, fmt.Sprint("--backup-recipient=", recipient)))
	assert.Empty(t, warnings(storeCluster(t, t.TempDir(), fsm.ID{0xbb})))
}

func TestRestoreFromAFailingStoreLeavesNoDirectory(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for message, handle := range map[string]func(w http.ResponseWriter, interrupt func()){
		"access denied":            func(w http.ResponseWriter, _ func()) { w.WriteHeader(http.StatusForbidden) },
		"the store is unreachable": func(http.ResponseWriter, func()) { panic(http.ErrAbortHandler) },
		"interrupted": func(w http.ResponseWriter, interrupt func()) {
			interrupt()
			w.WriteHeader(http.StatusServiceUnavailable)
		},
	} {
		ctx, cancel := context.WithCancel(t.Context())
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { handle(w, cancel) }))
		c := &storedCluster{location: "s3://backups?endpoint=" + server.URL, peers: "n1=" + server.Listener.Addr().String()}
		var out bytes.Buffer
		dir := filepath.Join(t.TempDir(), "data")
		code := (&Main{Args: c.restoreArgs(dir, nil), Env: s3server.Env(server.URL), Stdout: &out, Stderr: &out}).Run(ctx)
		server.Close()
		cancel()
		require.Equal(t, 1, code)
		require.Contains(t, out.String(), message)
		require.NotContains(t, out.String(), s3server.SecretKey)
		require.NoDirExists(t, dir)
	}
}
