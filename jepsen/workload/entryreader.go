package workload

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

// entryReader follows the entries of a prefix. It remembers only the last key that it has read.
type entryReader struct {
	*Entries
	name, prefix string
	// deletes makes the reader an exporter, which deletes what it has read.
	deletes bool

	mu   sync.Mutex
	next string // the key just after the last one that was read, or empty
}

func (r *entryReader) run(ctx context.Context) {
	r.withClients(ctx, func(c *client.Client) {
		for ; ctx.Err() == nil; r.pause(ctx) {
			var options []client.ReadOption
			if rand.N(2) == 0 { // The read may then be stale, and may end within a transaction.
				options = append(options, client.Serializable(), client.Limit(1+rand.N[uint64](8)))
			}
			_ = r.resume(ctx, c, options...) // The history has the result, and the next call resumes.
		}
	}, client.WithName(r.name))
}

// resume reads the next entries.
func (r *entryReader) resume(ctx context.Context, c *client.Client, options ...client.ReadOption) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	op := history.Operation{ID: r.Recorder.NextID(), Process: r.name, Kind: history.ReadEntries, Key: r.prefix,
		Start: r.Recorder.Now()}
	entries, err := readEntries(ctx, c, cmp.Or(r.next, r.prefix), prefixEnd(r.prefix), options...)
	op.Entries, op.End = entries, r.Recorder.Now()
	fillOutcome(&op, client.Meta{}, err)
	r.Recorder.Operation(op)
	if len(entries) > 0 {
		r.next = entries[len(entries)-1].Key + "\x00"
	}
	if err != nil || !r.deletes || r.next == "" {
		return err
	}
	_, err = c.Txn().Then(client.OpDeleteRange(r.prefix, r.next)).Commit(ctx)
	return err
}

// readEntries returns the entries in [start, end). With an error, it returns those that it has read.
func readEntries(ctx context.Context, c *client.Client, start, end string, options ...client.ReadOption) ([]history.Entry, error) {
	var entries []history.Entry
	for kv, err := range c.Range(ctx, start, end, options...) {
		if err != nil {
			return entries, err
		}
		entry := history.Entry{Key: kv.Key, Revision: kv.ModRevision}
		if err := entry.SetValue(kv.Value); err != nil {
			return entries, fmt.Errorf("%s is not an entry: %w", kv.Key, err)
		}
		entries = append(entries, entry)
	}
	return entries, nil
}
