//go:build unix

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/s3server"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// The pages about backups, and the location and the members that they use.
const (
	backupPage    = "docs/operations/backup.md"
	runbookPage   = "docs/operations/runbook.md"
	guideLocation = "s3://backups/kvonce"
	guideMembers  = "n1=10.0.0.1:4201,n2=10.0.0.2:4201,n3=10.0.0.3:4201"
)

func TestDocumentedContinuousBackup(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	t.Run("directory", func(t *testing.T) {
		t.Parallel()
		followBackupGuide(t, t.TempDir(), nil, 3)
	})
	t.Run("S3", func(t *testing.T) {
		t.Parallel()
		server := s3server.Start(t)
		followBackupGuide(t, server.Location, server.Env, 1)
	})
}

// backupGuide runs the commands of the backup guide in a shell, with encryption and authentication.
type backupGuide struct {
	t             *testing.T
	dir, location string
	env           []string
	backupFlags   []string
}

func followBackupGuide(t *testing.T, location string, env []string, nodes int) {
	g := &backupGuide{t: t, dir: t.TempDir(), location: location}
	path := strings.Join([]string{filepath.Dir(clustertest.Build(t)), filepath.Dir(clustertest.BuildClient(t)), os.Getenv("PATH")}, ":")
	g.env = slices.Concat(os.Environ(), env, []string{"PATH=" + path, "KVCLIENT_TIMEOUT=1m"})
	recipient := writeIdentity(t, filepath.Join(g.dir, "backup.key"))
	for _, option := range g.documented(backupPage, "backup-to", ": ", "=", "AGE_PUBLIC_KEY", fmt.Sprint(recipient)) {
		g.backupFlags = append(g.backupFlags, "--"+strings.ReplaceAll(option, "'", ""))
	}
	c := clustertest.Start(t, localcluster.Config{Nodes: nodes, Env: env, Flags: g.backupFlags})
	g.env = append(g.env, "KVCLIENT_ENDPOINTS="+strings.Join(c.Endpoints(), ","))
	g.shell("kvclient auth enable --save-token root.token")
	g.env = append(g.env, "KVCLIENT_TOKEN_FILE=root.token")
	g.awaitShipped(g.write("put first 1"))

	before := g.addOrders()
	listing, _ := g.awaitShipped(g.write("put last 1"))
	check := g.documented(backupPage, "check-backup", "CLUSTER_ID", listing.ID)
	require.Contains(t, g.shell(strings.Join(check, "\n")), "verified:")
	g.env = append(g.env, "KVNODE_IDENTITY="+filepath.Join(g.dir, "backup.key"))
	g.undoDelete()
	require.Equal(t, before, g.shell(listOrders))

	g.awaitShipped(g.write("put last 2"))
	for _, n := range c.Nodes() {
		_, err := n.Kill(t.Context())
		require.NoError(t, err)
	}
	g.restoreCluster(nodes)
	require.Equal(t, before, g.shell(listOrders))
	require.Equal(t, "1", strings.TrimSpace(g.shell("kvclient inbox resume --all >&2\n"+pay+" >&2\nkvclient get paid")), "the message is a duplicate")
	g.shell("! KVCLIENT_TOKEN_FILE= kvclient get paid")
}

const (
	listOrders = "kvclient list orders/ --values"
	pay        = `echo '{"then":[{"increment":{"key":"paid"}}]}' | kvclient inbox process payments order-1 --body 'USD 1'`
)

// documented returns the commands of a block, with the test's location and the given replacements.
func (g *backupGuide) documented(page, marker string, pairs ...string) []string {
	localize := strings.NewReplacer(append(pairs, guideLocation, "'"+g.location+"'")...)
	return mapped(doctest.Commands(g.t, page, marker), localize.Replace)
}

func (g *backupGuide) shell(script string) string {
	g.t.Helper()
	var errs strings.Builder
	cmd := exec.CommandContext(g.t.Context(), "bash", "-e", "-o", "pipefail", "-c", script)
	cmd.Dir, cmd.Env, cmd.Stderr = g.dir, g.env, &errs
	out, err := cmd.Output()
	require.NoError(g.t, err, "%s\n%s%s", script, out, &errs)
	return string(out)
}

// serve runs a node until the test ends.
func (g *backupGuide) serve(command string) {
	p := &program{t: g.t, cmd: exec.CommandContext(g.t.Context(), "bash", "-c", "exec "+command)}
	p.cmd.Dir, p.cmd.Env, p.cmd.Stderr = g.dir, g.env, &p.out
	require.NoError(g.t, p.cmd.Start())
	g.t.Cleanup(func() {
		if _ = p.cmd.Wait(); g.t.Failed() {
			g.t.Logf("%s:\n%s", command, &p.out)
		}
	})
}

// write runs a kvclient command and returns its revision.
func (g *backupGuide) write(command string) uint64 {
	var result struct{ Revision uint64 }
	require.NoError(g.t, json.Unmarshal([]byte(g.shell("kvclient -o json "+command)), &result))
	return result.Revision
}

// awaitShipped returns the cluster in which a revision has become restorable, and the end of its range.
func (g *backupGuide) awaitShipped(revision uint64) (cluster listingJSON, end pointJSON) {
	require.EventuallyWithT(g.t, func(t *assert.CollectT) {
		for _, cluster = range listClusters(t, g.env, g.location) {
			for _, r := range cluster.Ranges {
				if end = r.To; end.Revision != nil && *end.Revision >= revision {
					return
				}
			}
		}
		t.Errorf("revision %d is not restorable", revision)
	}, 2*time.Minute, 250*time.Millisecond)
	return cluster, end
}

// addOrders writes keys that a text format could damage, processes a message, and lists the keys.
func (g *backupGuide) addOrders() string {
	g.shell(`echo '{"then":[{"put":{"key":"orders/binary","value_base64":"/wAKgA=="}}, {"put":{"key_base64":"b3JkZXJzL/8=","value":""}},
		{"put":{"key":"orders/text","value":"a\tb\n"}}, {"put":{"key":"orders/ttl","value":"1","ttl_ms":3600000}}]}' | kvclient txn`)
	g.shell(pay + "\nkvclient put orders/rewritten new")
	return g.shell(listOrders)
}

func (g *backupGuide) undoDelete() {
	_, intact := g.awaitShipped(g.write("put orders/rewritten old"))
	g.write("delete --prefix orders/")
	g.awaitShipped(g.write("put orders/rewritten new"))
	base := freeport.Block(g.t)
	pairs := []string{"2026-03-01T14:30:00Z", intact.Time, ":5101", fmt.Sprint(":", base+1), ":5201", fmt.Sprint(":", base+101),
		":5301", fmt.Sprint(":", base+201)}
	clone := g.documented(runbookPage, "clone", pairs...)
	g.shell(clone[0])
	g.serve(clone[1])
	require.Equal(g.t, "4 created, 1 already existed\n", g.shell(g.documented(runbookPage, "copy-back", pairs...)[0]))
	require.Contains(g.t, g.shell("kvclient get orders/ttl -o json"), `"ttl_ms"`)
}

// restoreCluster starts each node before it restores the next, as hosts that are late would.
func (g *backupGuide) restoreCluster(nodes int) {
	base, samePoint := freeport.Block(g.t), ""
	var members, endpoints []string
	for i := 1; i <= nodes; i++ {
		members, endpoints = append(members, fmt.Sprintf("n%d=127.0.0.1:%d", i, base+100+i)), append(endpoints, freeport.Address(base+i))
	}
	restore := func(id, dir string) string {
		return g.documented(runbookPage, "restore", "--id n1", "--id "+id, "/var/lib/kvonce-restored", dir, guideMembers, strings.Join(members, ","))[0] + samePoint
	}
	for i := 1; i <= nodes; i++ {
		out := g.shell(restore(fmt.Sprint("n", i), fmt.Sprint("restored", i)))
		samePoint = regexp.MustCompile(`(?m)^  --from-cluster .*$`).FindString(out)
		command := regexp.MustCompile(`(?m)^  (kvnode .*) \.\.\.$`).FindStringSubmatch(out)[1]
		g.serve(fmt.Sprintf("%s --listen-client=127.0.0.1:%d --listen-raft=127.0.0.1:%d --listen-http=127.0.0.1:%d '%s'",
			command, base+i, base+100+i, base+200+i, strings.Join(g.backupFlags, "' '")))
	}
	g.env = append(g.env, "KVCLIENT_ENDPOINTS="+strings.Join(endpoints, ","))
	successor, _ := g.awaitShipped(g.write("put restored 1"))
	require.Contains(g.t, samePoint, "--from-cluster "+successor.Predecessor+" ")
	require.Contains(g.t, g.shell("! "+restore("n1", "again")+" 2>&1"), "a new --cluster-token")
}
