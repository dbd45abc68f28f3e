package kvkafka

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// Each stage publishes every earlier message again, and 20 new ones.
func TestSingleRunCallSurvivesClusterMaintenance(t *testing.T) {
	slow.Test(t)
	m := newMaintenance(t)
	m.start(m.initialCluster(1, 2, 3), 1, 2, 3)
	m.admin = m.connect()
	m.startWorker()
	m.publish(20)
	m.requireAppliedOnce(20)

	t.Log("replacing a member")
	m.kill(1)
	m.publish(40)
	m.start("--join", 4)
	m.eventually(func() bool { return m.admin.AddMember(m.ctx(), "n4", m.raftAddress(4)) == nil })
	m.eventually(func() bool { return m.admin.PromoteMember(m.ctx(), "n4") == nil })
	m.publish(60)
	m.eventually(func() bool { return m.admin.RemoveMember(m.ctx(), "n1") == nil })
	m.requireAppliedOnce(60)

	t.Log("restarting all nodes")
	m.kill(2, 3, 4)
	m.publish(80)
	m.start(m.initialCluster(1, 2, 3), 2, 3)
	m.start("--join", 4)
	m.requireAppliedOnce(80)

	t.Log("restoring a backup that lacks 20 applied messages")
	backup := m.backup()
	m.publish(100)
	m.requireAppliedOnce(100)
	m.kill(2, 3, 4)
	m.publish(120)
	m.restorePaused(backup, 2, 3, 4)
	m.eventually(m.sawPause.Load)
	m.admin = m.connect()
	m.requireCounters(80)
	_, err := m.admin.Inbox().ResumeAll(m.ctx())
	require.NoError(t, err)
	m.requireAppliedOnce(120)
}

// maintenance is a fixture with a topic, a worker and numbered kvnode processes. It does not use
// localcluster, because localcluster cannot change membership.
type maintenance struct {
	*fixture
	binary, dir string
	basePort    int
	killers     map[int]func()
	admin       *client.Client
	received    atomic.Int64
	sawPause    atomic.Bool
}

func newMaintenance(t *testing.T) *maintenance {
	binary := clustertest.Build(t)
	clustertest.Exclusive(t)
	return &maintenance{
		fixture: createTopics(t, startBroker(t), "payments", 1),
		binary:  binary, dir: clustertest.TempDir(t), basePort: freeport.Block(t), killers: map[int]func(){},
	}
}

func (m *maintenance) clientAddress(node int) string { return freeport.Address(m.basePort + node) }
func (m *maintenance) raftAddress(node int) string   { return freeport.Address(m.basePort + 100 + node) }
func (m *maintenance) dataDir(node int) string       { return filepath.Join(m.dir, strconv.Itoa(node)) }

func (m *maintenance) initialCluster(nodes ...int) string {
	var members []string
	for _, node := range nodes {
		members = append(members, fmt.Sprintf("n%d=%s", node, m.raftAddress(node)))
	}
	return "--initial-cluster=" + strings.Join(members, ",")
}

func (m *maintenance) kvnode(node int, args ...string) *exec.Cmd {
	args = append(args, fmt.Sprint("--id=n", node), "--data-dir="+m.dataDir(node), "--cluster-name=payments")
	cmd := exec.Command(m.binary, args...)
	cmd.Stderr = m.t.Output()
	return cmd
}

func (m *maintenance) start(membership string, nodes ...int) {
	for _, node := range nodes {
		cmd := m.kvnode(node, append(clustertest.Steady(), membership, "--parent-pipe", "--disk-stall-timeout=10m",
			"--listen-client="+m.clientAddress(node), "--listen-raft="+m.raftAddress(node),
			"--listen-http="+freeport.Address(m.basePort+200+node))...)
		_, err := cmd.StdinPipe() // the node exits when this pipe closes
		require.NoError(m.t, err)
		require.NoError(m.t, cmd.Start())
		m.killers[node] = sync.OnceFunc(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
		m.t.Cleanup(m.killers[node])
	}
}

func (m *maintenance) kill(nodes ...int) {
	for _, node := range nodes {
		m.killers[node]()
	}
}

func (m *maintenance) backup() []byte {
	snapshot, err := m.admin.Snapshot(m.ctx())
	require.NoError(m.t, err)
	defer snapshot.Close()
	backup, err := io.ReadAll(snapshot)
	require.NoError(m.t, err)
	return backup
}

func (m *maintenance) restorePaused(backup []byte, nodes ...int) {
	for _, node := range nodes {
		require.NoError(m.t, os.RemoveAll(m.dataDir(node)))
		cmd := m.kvnode(node, "restore", "-", m.initialCluster(nodes...))
		cmd.Stdin = bytes.NewReader(backup)
		require.NoError(m.t, cmd.Run())
	}
	m.start(m.initialCluster(nodes...), nodes...)
}

func (m *maintenance) connect() *client.Client {
	c, err := client.Open(m.ctx(), client.WithEndpoints(m.clientAddress(1), m.clientAddress(2), m.clientAddress(3)))
	require.NoError(m.t, err)
	m.t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		_ = c.Close(ctx) // the nodes may have stopped
	})
	return c
}

// startWorker starts a worker that allows only one attempt per message. If an outage were counted
// as a failure, it would therefore produce a dead letter.
func (m *maintenance) startWorker() {
	consumer := m.connect().Consumer("debits", client.WithMaxAttempts(1), client.WithObserver(func(d client.Decision) {
		if d.Status == "inbox_full" {
			m.sawPause.Store(true)
		}
	}))
	source, result := countingSource{NewSource(m.config()), &m.received}, make(chan error, 1)
	go func() {
		result <- consumer.Run(m.t.Context(), source, func(_ context.Context, w *client.Work) ([]byte, error) {
			w.Txn.Then(client.OpIncrement("count/"+w.Message.Key, 1), client.OpIncrement("total", 1))
			return nil, nil
		})
	}()
	m.t.Cleanup(func() { require.NoError(m.t, <-result) })
}

// countingSource counts the messages that a worker receives.
type countingSource struct {
	*Source
	received *atomic.Int64
}

func (s countingSource) Receive(ctx context.Context, limit int) ([]client.Envelope, error) {
	envelopes, err := s.Source.Receive(ctx, limit)
	s.received.Add(int64(len(envelopes)))
	return envelopes, err
}

// publish sends messages from the start of the sequence, as many as count specifies, and waits
// until the worker has received one.
func (m *maintenance) publish(count int) {
	before := m.received.Load()
	m.produce(numbered(count))
	m.eventually(func() bool { return m.received.Load() > before })
}

func (m *maintenance) requireAppliedOnce(count int) {
	m.eventually(func() bool { return m.committed(0) == m.broker.PartitionInfo(m.topic, 0).HighWatermark })
	require.Zero(m.t, m.broker.PartitionInfo(m.topic+deadSuffix, 0).HighWatermark, "dead letters")
	m.requireCounters(count)
}

func (m *maintenance) requireCounters(count int) {
	want := map[string]int{"total": count}
	for i := range count {
		want[fmt.Sprint("count/", i)] = 1
	}
	for key, value := range want {
		got, err := m.admin.Get(m.ctx(), key)
		require.NoError(m.t, err, key)
		require.Equal(m.t, strconv.Itoa(value), string(got.Value), key)
	}
}
