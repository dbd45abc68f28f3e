package dedup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/redis/go-redis/v9"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/workload"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

// valkeyProcess sets the marker, with kvonce's default retention, and the account atomically.
const valkeyProcess = `if redis.call('SET', KEYS[1], 'ok', 'NX', 'EX', 1209600) then
	redis.call('SET', KEYS[2], ARGV[1]) return 0 end return 1`

// valkeyProcessBatch does the same for each pair of keys.
const valkeyProcessBatch = `local call, seen = redis.call, {}
	for i = 1, #ARGV do
		if call('SET', KEYS[2*i-1], 'ok', 'NX', 'EX', '1209600') then call('SET', KEYS[2*i], ARGV[i]) seen[i] = 0
		else seen[i] = 1 end
	end
	return seen`

const valkeyServer = "valkey-server"

func findValkey() error {
	if _, err := exec.LookPath(valkeyServer); err != nil {
		return errors.New("valkey-server is not in PATH; conda-forge has a package of that name")
	}
	return nil
}

// valkeyStarter starts servers whose client has the given number of connections. Each sends up to
// depth waiting messages at a time. A batch is one script call if depth is 1, or else a pipeline.
func valkeyStarter(connections, depth int) startFunc {
	return func(ctx context.Context, s *servers, d deployment) (workload.Processor, error) {
		for i := range cluster.Replicas {
			if err := startValkeyServer(s, d, i); err != nil {
				return nil, err
			}
		}
		pool := max(connections, slices.Max(concurrentBatches))
		v := &valkeyMarkers{queue: make(chan *valkeyMessage, connections*depth), Client: redis.NewClient(&redis.Options{
			Addr: freeport.Address(d.FirstPort), PoolSize: pool, MaxRetries: -1, ReadTimeout: harness.StallTimeout})}
		s.stops = append(s.stops, func() error { close(v.queue); return v.Close() })
		err := awaitReplicas(ctx, func(ctx context.Context) (int, error) {
			info, err := v.Info(ctx, "replication").Result()
			return strings.Count(info, "state=online"), err
		})
		if err == nil {
			v.script, err = v.ScriptLoad(ctx, valkeyProcess).Result()
		}
		if err == nil && depth == 1 {
			v.batchScript, err = v.ScriptLoad(ctx, valkeyProcessBatch).Result()
		}
		for range connections {
			go v.sendPipelines(ctx, depth)
		}
		return v, err
	}
}

type valkeyMarkers struct {
	*redis.Client
	script      string
	batchScript string // empty if batches are pipelines
	queue       chan *valkeyMessage
}

type valkeyMessage struct {
	keys    []string
	content []byte
	seen    *redis.Cmd
	done    chan error
}

func (v *valkeyMarkers) Process(_ context.Context, key, account string, content []byte) (bool, error) {
	m := &valkeyMessage{keys: []string{key, account}, content: content, done: make(chan error, 1)}
	v.queue <- m
	err := <-m.done
	return m.seen.Val() == int64(1), err
}

func (v *valkeyMarkers) sendPipelines(ctx context.Context, depth int) {
	for first := range v.queue {
		batch, p := v.addWaiting([]*valkeyMessage{first}, depth), v.Pipeline()
		for _, m := range batch {
			m.seen = p.EvalSha(ctx, v.script, m.keys, m.content)
		}
		err := execDurably(ctx, p)
		for _, m := range batch {
			m.done <- err
		}
	}
}

func execDurably(ctx context.Context, p redis.Pipeliner) error {
	// Without WAIT, a replica may respond before its fsync, and report that a second later.
	p.Do(ctx, "WAIT", 1, 0)
	p.Do(ctx, "WAITAOF", 1, 1, 0) // on the disks of the primary and one replica, like a quorum
	_, err := p.Exec(ctx)
	return err
}

func (v *valkeyMarkers) ProcessBatch(ctx context.Context, batch []workload.Delivery) ([]bool, error) {
	if v.batchScript == "" {
		return v.pipelineBatch(ctx, batch)
	}
	p, keys, contents := v.Pipeline(), make([]string, 0, 2*len(batch)), make([]any, len(batch))
	for i, d := range batch {
		keys, contents[i] = append(keys, d.Key(), d.Account()), d.Content()
	}
	seen := p.EvalSha(ctx, v.batchScript, keys, contents...)
	if err := execDurably(ctx, p); err != nil {
		return nil, err
	}
	return seen.BoolSlice()
}

func (v *valkeyMarkers) pipelineBatch(ctx context.Context, batch []workload.Delivery) ([]bool, error) {
	p, seen, duplicates := v.Pipeline(), make([]*redis.Cmd, len(batch)), make([]bool, len(batch))
	for i, d := range batch {
		seen[i] = p.EvalSha(ctx, v.script, []string{d.Key(), d.Account()}, d.Content())
	}
	err := execDurably(ctx, p)
	for i := range seen {
		duplicates[i] = seen[i].Val() == int64(1)
	}
	return duplicates, err
}

func (v *valkeyMarkers) addWaiting(batch []*valkeyMessage, depth int) []*valkeyMessage {
	for len(batch) < depth {
		select {
		case m := <-v.queue:
			if m == nil {
				return batch
			}
			batch = append(batch, m)
		default:
			return batch
		}
	}
	return batch
}

func (v *valkeyMarkers) Read(ctx context.Context, account string) ([]byte, error) {
	content, err := v.Get(ctx, account).Bytes()
	if errors.Is(err, redis.Nil) {
		return nil, nil
	}
	return content, err
}

func startValkeyServer(s *servers, d deployment, i int) error {
	dir := filepath.Join(s.dir, strconv.Itoa(i))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	flags := []string{"--bind", "127.0.0.1", "--port", strconv.Itoa(d.FirstPort + i), "--dir", dir, "--save", "",
		"--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0",
		"--shutdown-on-sigterm", "nosave now force"}
	if d.sustained == 0 {
		flags = append(flags, "--auto-aof-rewrite-min-size", "8gb")
	}
	if i > 0 {
		flags = append(flags, "--replicaof", "127.0.0.1", strconv.Itoa(d.FirstPort+d.peerOffset))
	}
	n, err := cluster.StartServer(valkeyServer, flags, nil, filepath.Join(dir, "log"))
	if err != nil {
		return fmt.Errorf("server %d: %w", i, err)
	}
	// Unlike SIGKILL, SIGTERM also ends the child process that rewrites the log.
	s.stops = append(s.stops, func() error { return n.Stop(syscall.SIGTERM) })
	s.pids, s.logs = append(s.pids, n.PID()), append(s.logs, n.Log)
	return nil
}
