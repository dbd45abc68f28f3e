package brokers

import (
	"bufio"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

const (
	// importerVariable holds a DSN or a cluster's endpoints, and makes the test binary an importer.
	importerVariable  = "KVONCE_TEST_IMPORTER"
	migrationPatience = 3 * time.Minute
)

// migrationServers are shared by the cases of TestMigration.
type migrationServers struct {
	kafka    conformance.Driver
	nodes    *localcluster.Cluster
	cluster  *client.Client
	postgres string
	env      []string // for the guide's commands
}

func startMigrationServers(t *testing.T) *migrationServers {
	s := &migrationServers{kafka: kafkadriver.StartApache(t, 1), postgres: startPostgres(t)}
	path := filepath.Dir(clustertest.BuildClient(t)) + ":" + os.Getenv("PATH") + ":" + os.Getenv(brokerserver.Variable) + "/valkey/bin"
	s.nodes = clustertest.Start(t, localcluster.Config{Flags: append(clustertest.Steady(), "--disk-stall-timeout=10m")})
	s.env = append(os.Environ(), "PATH="+path, "REDIS_URL=redis://"+brokerserver.StartValkey(t),
		"KVCLIENT_ENDPOINTS="+strings.Join(s.nodes.Endpoints(), ","))
	var err error
	s.cluster, err = client.Open(t.Context(), client.WithEndpoints(s.nodes.Endpoints()...))
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.cluster.Close(t.Context()) }) // The cluster is about to be deleted.
	return s
}

func startPostgres(t *testing.T) (dsn string) {
	server, err := sqlserver.StartPostgres()
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
	return server.PostgresDSN()
}

// migration is one case. Its consumer, topic, group and schema have the same name.
type migration struct {
	*migrationServers
	store
	t         *testing.T
	name, dir string
	inbox     *sqlinbox.Inbox
	queue     conformance.Queue
	want      []string // the keys that must be in the ledger
}

func (s *migrationServers) run(t *testing.T, name string, test func(*testing.T, *migration)) {
	t.Run(name, func(t *testing.T) {
		name := strings.ReplaceAll(name, "-", "")
		m := &migration{migrationServers: s, store: newStore(t, s.postgres, name), t: t, name: name, dir: t.TempDir(),
			queue: s.kafka.NewQueue(t, name)}
		var err error
		m.inbox, err = sqlinbox.Open(t.Context(), m.db, sqlinbox.Postgres, name)
		require.NoError(t, err)
		test(t, m)
	})
}

// guide returns the guide's blocks that have the marker, for this case's consumer.
func (m *migration) guide(marker string) (text string) {
	for _, block := range doctest.Blocks(m.t, migrationGuide, marker) {
		text += strings.ReplaceAll(block.Text, "debits", m.name)
	}
	return text
}

func (m *migration) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(m.t.Context(), migrationPatience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-e", "-o", "pipefail", "-c", script)
	cmd.Dir, cmd.Env, cmd.Stderr = m.dir, append(m.env, "DATABASE_URL="+m.dsn), m.t.Output()
	cmd.WaitDelay = time.Minute
	out, err := cmd.Output()
	return string(out), err
}

func (m *migration) shell(script string) string {
	m.t.Helper()
	out, err := m.try(script)
	require.NoError(m.t, err, "%s\n%s", script, out)
	return out
}

func (m *migration) exportPath() string { return filepath.Join(m.dir, m.name+".jsonl") }

// killImporter starts an importer, calls midway after a few batches, and kills it after some more.
func (m *migration) killImporter(target string, midway func()) {
	ctx, kill := context.WithTimeout(m.t.Context(), migrationPatience)
	defer kill()
	binary, err := os.Executable()
	require.NoError(m.t, err)
	cmd := exec.CommandContext(ctx, binary, m.name)
	cmd.Dir, cmd.Env, cmd.Stderr = m.dir, append(os.Environ(), importerVariable+"="+target), os.Stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	require.NoError(m.t, errors.Join(inErr, outErr, cmd.Start()))
	batches := bufio.NewScanner(out)
	for i := range 7 {
		require.True(m.t, batches.Scan(), "the importer ended early")
		if i == 1 {
			midway()
		}
		fmt.Fprintln(in)
	}
	kill()
	require.ErrorContains(m.t, cmd.Wait(), "killed")
}

// runImporter waits for a line after each batch, so that it cannot finish before it is killed.
func runImporter(target, name string) error {
	ctx, path := context.Background(), name+".jsonl"
	options := inboxfile.ImportOptions{OnProgress: func(p inboxfile.Progress) {
		if p.Phase == inboxfile.Importing {
			fmt.Println(p.Done)
			_, _ = fmt.Scanln()
		}
	}}
	if strings.Contains(target, "=") {
		db, dbErr := sql.Open("pgx", target)
		inbox, err := sqlinbox.Open(ctx, db, sqlinbox.Postgres, name)
		if err != nil {
			return errors.Join(dbErr, err)
		}
		return importFile(ctx, inbox, path, options)
	}
	file, fileErr := os.Open(path)
	c, err := client.Open(ctx, client.WithEndpoints(strings.Fields(target)...))
	if err = errors.Join(fileErr, err); err == nil {
		_, err = c.Inbox().Import(ctx, name, file, options)
	}
	return err
}
