package main

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/kvonce/kvonce/client"
)

// entrySuffixBytes is what OpPutNext adds to its prefix.
const entrySuffixBytes = 26

// storedEntry is an entry with its key.
type storedEntry struct {
	Key string `json:"key"`
	entry
}

// readHistory returns up to limit entries of an account that follow a key, oldest first. To read
// from the start, pass an empty key.
func readHistory(ctx context.Context, c *client.Client, account, after string, limit uint64) ([]storedEntry, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	prefix := historyPrefix(account)
	start := max(prefix, after+"\x00") // the smallest possible key after that one
	entries := []storedEntry{}
	for kv, err := range c.Range(ctx, start, client.PrefixEnd(prefix), client.Limit(limit)) {
		if err != nil {
			return nil, err
		}
		e, err := parseEntry(prefix, kv)
		if err != nil {
			return nil, err
		}
		entries = append(entries, e)
	}
	return entries, nil
}

// parseEntry rejects a key that is not an entry. A reader that resumed after such a key could miss
// all later entries.
func parseEntry(prefix string, kv client.KeyValue) (storedEntry, error) {
	e := storedEntry{Key: kv.Key}
	err := json.Unmarshal(kv.Value, &e.entry)
	if err != nil || e.ID == "" || len(kv.Key) != len(prefix)+entrySuffixBytes {
		return e, fmt.Errorf("%q is not an entry; move it to another prefix", kv.Key)
	}
	return e, nil
}
