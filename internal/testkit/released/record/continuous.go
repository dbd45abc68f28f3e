package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"filippo.io/age"

	"github.com/kvonce/kvonce/internal/testkit/released"
)

// The names of the continuous backups inside the dataFile archive, and of the key that decrypts one
// of them. The key protects nothing but the recorded data.
const (
	plainBackup     = "continuous-plain"
	encryptedBackup = "continuous-encrypted"
	identityFile    = "continuous.key"
)

// continuousBackup is what a release reported about a continuous backup that it wrote.
type continuousBackup struct {
	// Listed and Verified are the output of "kvnode backup list" and "kvnode backup verify".
	Listed   string `json:"listed"`
	Verified string `json:"verified"`
	// Responses holds the results of reads and retries at the latest point.
	Responses []exchange `json:"responses"`
}

// afterBase lists the writes that only the log of a continuous backup contains.
var afterBase = []step{
	{Request: "POST /v1/incr/" + shippedKey, Key: "shipped"},
	{Request: "kvclient inbox process shipping corrected --body Lisbon --result delivered"},
	{Request: "kvclient inbox stop shipping late"},
}

const shippedKey = "shipped"

// recordContinuousBackups adds a plain and an encrypted backup of the stopped node's data to dir.
func recordContinuousBackups(ctx context.Context, programs released.Programs, dir string, s *recordedState) error {
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, identityFile), []byte(identity.String()+"\n"), 0o600); err != nil {
		return err
	}
	s.Continuous = map[string]*continuousBackup{}
	for name, flags := range map[string][]string{
		plainBackup:     {"--backup-to=" + filepath.Join(dir, plainBackup)},
		encryptedBackup: {"--backup-to=" + filepath.Join(dir, encryptedBackup), "--backup-recipient=" + identity.Recipient().String()},
	} {
		b := &continuousBackup{}
		err := withCopyOfNode(ctx, programs, dir, flags, func(n *node) error {
			n.tokens = s.Tokens
			return b.record(ctx, n, dir, name, s.Responses)
		})
		if err != nil {
			return err
		}
		s.Continuous[name] = b
	}
	return nil
}

// withCopyOfNode runs f with a node on a copy of the recorded data directory. The original must not
// get the flags: it would save them, and later tests would then write to the same location.
func withCopyOfNode(
	ctx context.Context, programs released.Programs, dir string, flags []string, f func(*node) error,
) (err error) {
	data, err := os.MkdirTemp("", "kvonce-record-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(data)) }()
	if err := os.CopyFS(data, os.DirFS(filepath.Join(dir, "node"))); err != nil {
		return err
	}
	n, err := start(ctx, programs, data, flags...)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, n.stop()) }()
	return f(n)
}

// record waits for the node's first base, adds writes to the log, and repeats the earlier requests.
// It then stops the node, so that the backup no longer changes.
func (b *continuousBackup) record(ctx context.Context, n *node, dir, name string, earlier []exchange) (err error) {
	if err := n.await(ctx, "GET /metrics", isBackupCurrent); err != nil {
		return err
	}
	if err := n.writeAndAwaitShipping(ctx, afterBase); err != nil {
		return err
	}
	var requests []step
	for _, e := range earlier {
		requests = append(requests, e.step)
	}
	if b.Responses, err = n.exchanges(ctx, slices.Concat(requests, afterBase)); err != nil {
		return err
	}
	if err := n.stop(); err != nil {
		return err
	}
	if b.Listed, err = n.must(ctx, listBackup(dir, name)); err != nil {
		return err
	}
	b.Verified, err = n.must(ctx, verifyBackup(dir, name))
	return err
}

func isBackupCurrent(metrics result) bool {
	return strings.Contains(metrics.Text, "\nkvonce_continuous_backup_state{state=\"current\"} 1\n")
}

var shippedIndex = regexp.MustCompile(`(?m)^kvonce_continuous_backup_shipped_index (\d+)$`)

func (n *node) writeAndAwaitShipping(ctx context.Context, writes []step) error {
	for _, s := range writes {
		if _, err := n.must(ctx, s); err != nil {
			return err
		}
	}
	written, err := n.state(ctx)
	if err != nil {
		return err
	}
	return n.await(ctx, "GET /metrics", func(metrics result) bool {
		match := shippedIndex.FindStringSubmatch(metrics.Text)
		if match == nil {
			return false
		}
		shipped, err := strconv.ParseUint(match[1], 10, 64)
		return err == nil && shipped >= written.Applied
	})
}

func listBackup(dir, name string) step {
	return step{Request: "kvnode backup list " + filepath.Join(dir, name)}
}

func verifyBackup(dir, name string) step {
	return step{Request: "kvnode backup verify " + strings.Join(backupArguments(dir, name), " ")}
}

// backupArguments returns the arguments with which kvnode can read a continuous backup.
func backupArguments(dir, name string) []string {
	if name == encryptedBackup {
		return []string{filepath.Join(dir, name), "--identity=" + filepath.Join(dir, identityFile)}
	}
	return []string{filepath.Join(dir, name)}
}
