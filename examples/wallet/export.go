package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client"
)

const entriesPerStep = 1000

// exporter moves entries from the cluster to an archive. It can be stopped at any point.
//
// With a UUID as its ID, an entry counts about 260 bytes toward key_space_bytes. A node that had
// just received 1 million entries used 410 MiB of memory.
type exporter struct {
	client  *client.Client
	archive *archive
	cutoff  time.Time // older entries are deleted from the cluster
}

// export runs the exporter once for every account. A problem with one account does not stop the others.
func export(ctx context.Context, cutoff time.Time) error {
	a, err := openArchive(ctx, os.ExpandEnv("$HOME/wallet.db"))
	if err != nil {
		return err
	}
	defer a.db.Close()
	c, err := connect(ctx)
	if err != nil {
		return err
	}
	defer disconnect(c)

	x := exporter{c, a, cutoff}
	accounts, err := x.listAccounts(ctx)
	if err != nil {
		return err
	}
	var failures error
	for _, account := range accounts {
		failures = errors.Join(failures, x.exportAccount(ctx, account))
		if errors.Is(failures, client.ErrUnavailable) {
			break
		}
	}
	return failures
}

func (x exporter) listAccounts(ctx context.Context) (accounts []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for kv, err := range x.client.List(ctx, balancePrefix, client.KeysOnly()) {
		if err != nil {
			return nil, err
		}
		accounts = append(accounts, strings.TrimPrefix(kv.Key, balancePrefix))
	}
	return accounts, nil
}

func (x exporter) exportAccount(ctx context.Context, account string) error {
	copied, err := x.copyNew(ctx, account)
	if err != nil {
		return err
	}
	deleted, err := x.deleteOld(ctx, account)
	fmt.Printf("%s: copied %d, deleted %d\n", account, copied, deleted)
	return err
}

// copyNew resumes after the last key in the archive, and returns how many entries it copied.
func (x exporter) copyNew(ctx context.Context, account string) (copied int, err error) {
	for {
		after, err := x.archive.lastKey(ctx, account)
		if err != nil {
			return copied, err
		}
		entries, err := readHistory(ctx, x.client, account, after, entriesPerStep)
		if err != nil || len(entries) == 0 {
			return copied, err
		}
		if err := x.archive.store(ctx, account, entries); err != nil {
			return copied, err
		}
		copied += len(entries)
	}
}

// deleteOld deletes the oldest entries up to the cutoff, and returns how many it deleted.
func (x exporter) deleteOld(ctx context.Context, account string) (deleted uint64, err error) {
	for {
		entries, err := readHistory(ctx, x.client, account, "", entriesPerStep)
		old := x.untilCutoff(entries)
		if err != nil || len(old) == 0 {
			return deleted, err
		}
		// An entry may have arrived since the copy, and storing one twice changes nothing.
		if err := x.archive.store(ctx, account, old); err != nil {
			return deleted, err
		}
		r, err := x.deleteThrough(ctx, account, old[len(old)-1].Key)
		if err != nil {
			return deleted, err
		}
		deleted += r.Deleted
	}
}

// deleteThrough deletes an account's entries up to and including a key.
func (x exporter) deleteThrough(ctx context.Context, account, last string) (client.DeleteResult, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	end := last + "\x00" // Ending at the prefix's end would delete newer entries.
	return x.client.DeleteRange(ctx, historyPrefix(account), end)
}

// untilCutoff returns the entries before the first one that is too recent to delete.
func (x exporter) untilCutoff(entries []storedEntry) []storedEntry {
	firstRecent := slices.IndexFunc(entries, func(e storedEntry) bool { return !e.Time.Before(x.cutoff) })
	if firstRecent < 0 {
		return entries
	}
	return entries[:firstRecent]
}
