package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

// valkeyProcess sets the marker, with kvonce's default retention, and the account atomically.
const valkeyProcess = `if redis.call('SET', KEYS[1], 'ok', 'NX', 'EX', 1209600) then
	redis.call('SET', KEYS[2], ARGV[1]) return 0 end return 1`

func findValkey(context.Context, string) (string, error) {
	path, err := exec.LookPath("valkey-server")
	if err != nil {
		return "", errors.New("valkey-server is not in PATH; conda-forge has a package of that name")
	}
	return path, nil
}

func startValkey(ctx context.Context, server, dir string, firstPort int) (processFunc, func() error, error) {
	s := &servers{dir: dir}
	for i := range nodes {
		if err := startValkeyServer(s, server, i, firstPort); err != nil {
			return nil, s.stop, err
		}
	}
	// WAITAOF blocks its connection, so each message in flight needs its own.
	c := redis.NewClient(&redis.Options{Addr: freeport.Address(firstPort), PoolSize: 1024, MaxRetries: -1, ReadTimeout: stallTimeout})
	s.stops = append(s.stops, c.Close)
	err := awaitReplicas(ctx, func(ctx context.Context) (int, error) {
		info, err := c.Info(ctx, "replication").Result()
		return strings.Count(info, "state=online"), err
	})
	if err != nil {
		return nil, s.stop, err
	}
	script, err := c.ScriptLoad(ctx, valkeyProcess).Result()
	return func(ctx context.Context, key, account string) (bool, error) {
		p := c.Pipeline()
		seen := p.EvalSha(ctx, script, []string{key, account}, value)
		p.Do(ctx, "WAITAOF", 1, 1, 0) // on the disks of the primary and one replica, like a quorum
		_, err := p.Exec(ctx)
		return seen.Val() == int64(1), err
	}, s.stop, err
}

func startValkeyServer(s *servers, server string, i, firstPort int) error {
	dir := filepath.Join(s.dir, strconv.Itoa(i))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	flags := []string{"--bind", "127.0.0.1", "--port", strconv.Itoa(firstPort + i), "--dir", dir, "--save", "",
		"--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"}
	if i > 0 {
		flags = append(flags, "--replicaof", "127.0.0.1", strconv.Itoa(firstPort))
	}
	n, err := startNode(server, flags, filepath.Join(dir, "log"))
	if err != nil {
		return fmt.Errorf("server %d: %w", i, err)
	}
	s.stops = append(s.stops, n.kill)
	return nil
}
