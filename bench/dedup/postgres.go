package dedup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/kvonce/kvonce/bench/dedup/pgserver"
	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/workload"
)

// postgresSettings make a commit wait for the disks of the primary and one standby. The memory
// limit is raised, and the standbys serve no reads.
const postgresSettings = "-c listen_addresses=127.0.0.1 -c shared_buffers=1GB -c wal_keep_size=2GB " +
	"-c log_checkpoints=on -c hot_standby=off -c synchronous_commit=on -c synchronous_standby_names='ANY 1 (*)'"

// checkpointSettings defer checkpoints, except in a sustained load. There, the timeout lies between
// its minimum and its default. The load must last three timeouts: one until the first checkpoint
// starts, one over which it is spread, and one for the standbys to follow.
func checkpointSettings(sustained time.Duration) string {
	if sustained == 0 {
		return "-c max_wal_size=8GB -c checkpoint_timeout=15min"
	}
	return fmt.Sprintf("-c checkpoint_timeout=%.0fs", min(max(sustained/3, 30*time.Second), 5*time.Minute).Seconds())
}

// postgresConnections limits the pool. More connections make PostgreSQL slower on few CPUs.
const postgresConnections = 64

const (
	postgresSchema = `CREATE TABLE inbox (consumer text, key text, result bytea, at timestamptz DEFAULT now(),
			PRIMARY KEY (consumer, key));
		CREATE TABLE accounts (id text PRIMARY KEY, value bytea) WITH (fillfactor = 70)`
	// postgresProcess is prepared once per connection, and commits in one round trip.
	postgresProcess = `WITH new AS (INSERT INTO inbox VALUES ('payments', $1, 'ok') ON CONFLICT DO NOTHING RETURNING 1)
		INSERT INTO accounts SELECT $2, $3 FROM new ON CONFLICT (id) DO UPDATE SET value = excluded.value`
	// postgresProcessBatch returns the positions of the duplicates. It locks accounts in order, to avoid
	// deadlocks. It relies on the workload: no batch repeats a key, or writes an account twice.
	postgresProcessBatch = `WITH new AS (
			INSERT INTO inbox SELECT 'payments', unnest($1::text[]), 'ok' ON CONFLICT DO NOTHING RETURNING key),
		batch AS (SELECT account, content, n, key IN (SELECT key FROM new) AS is_new
			FROM unnest($1::text[], $2::text[], $3::bytea[]) WITH ORDINALITY AS m (key, account, content, n)),
		effects AS (INSERT INTO accounts SELECT account, content FROM batch WHERE is_new ORDER BY account
			ON CONFLICT (id) DO UPDATE SET value = excluded.value)
		SELECT array(SELECT n - 1 FROM batch WHERE NOT is_new)`
)

func findPostgres() error {
	_, err := pgserver.Find()
	return err
}

func startPostgres(ctx context.Context, s *servers, d deployment) (_ workload.Processor, err error) {
	// The postgres user cannot access the benchmark's own directory.
	s.dir, err = os.MkdirTemp(d.Parent, "kvonce-postgres-")
	if err == nil {
		err = startPostgresServers(s, d)
	}
	if err != nil {
		return nil, err
	}
	pool, err := pgxpool.New(ctx, fmt.Sprintf("host=127.0.0.1 port=%d user=postgres sslmode=disable pool_max_conns=%d",
		d.FirstPort, postgresConnections))
	if err != nil {
		return nil, err
	}
	s.stops = slices.Insert(s.stops, 0, func() error { pool.Close(); return nil })
	err = awaitReplicas(ctx, func(ctx context.Context) (n int, err error) {
		err = pool.QueryRow(ctx, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'").Scan(&n)
		return n, err
	})
	if err == nil {
		_, err = pool.Exec(ctx, postgresSchema)
	}
	return postgresInbox{pool}, err
}

type postgresInbox struct{ *pgxpool.Pool }

func (p postgresInbox) Process(ctx context.Context, key, account string, content []byte) (bool, error) {
	tag, err := p.Exec(ctx, postgresProcess, key, account, content)
	return tag.RowsAffected() == 0, err
}

func (p postgresInbox) ProcessBatch(ctx context.Context, batch []workload.Delivery) ([]bool, error) {
	keys, accounts, contents := make([]string, len(batch)), make([]string, len(batch)), make([][]byte, len(batch))
	for i, d := range batch {
		keys[i], accounts[i], contents[i] = d.Key(), d.Account(), d.Content()
	}
	var positions []int64
	err := p.QueryRow(ctx, postgresProcessBatch, keys, accounts, contents).Scan(&positions)
	duplicates := make([]bool, len(batch))
	for _, i := range positions {
		duplicates[i] = true
	}
	return duplicates, err
}

func (p postgresInbox) Read(ctx context.Context, account string) (content []byte, err error) {
	err = p.QueryRow(ctx, "SELECT (SELECT value FROM accounts WHERE id = $1)", account).Scan(&content)
	return content, err
}

func startPostgresServers(s *servers, d deployment) error {
	programs, err := pgserver.In(s.dir)
	if err != nil {
		return err
	}
	for i := range cluster.Replicas {
		data := "data" + strconv.Itoa(i)
		if i == 0 {
			err = programs.Init(data)
		} else {
			err = programs.Run("pg_basebackup", "-D", data, "-h", "127.0.0.1", "-p", strconv.Itoa(d.FirstPort+d.peerOffset),
				"-U", "postgres", "--write-recovery-conf", "--checkpoint=fast")
		}
		s.stops = append(s.stops, func() error { return programs.Stop(data) })
		if err == nil {
			options := fmt.Sprintf("%s %s -p %d", postgresSettings, checkpointSettings(d.sustained), d.FirstPort+i)
			err = programs.Start(data, options)
		}
		var pid int
		if err == nil {
			pid, err = programs.PID(data)
		}
		if err != nil {
			return fmt.Errorf("server %d: %w", i, err)
		}
		s.pids, s.logs = append(s.pids, pid), append(s.logs, filepath.Join(s.dir, data+".log"))
	}
	return nil
}
