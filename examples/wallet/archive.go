package main

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	_ "modernc.org/sqlite"
)

// The primary key is the transfer's ID, and not the entry's key. If a restore loses a transfer and
// it runs again, it gets another key.
const (
	archiveSchema = `
		CREATE TABLE IF NOT EXISTS entries (
			account TEXT, id TEXT, key TEXT, payer TEXT, payee TEXT, amount INTEGER, time TEXT,
			PRIMARY KEY (account, id));
		CREATE INDEX IF NOT EXISTS entries_in_order ON entries (account, key)`
	storeEntry = `
		INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?, ?)
		ON CONFLICT (account, id) DO UPDATE SET key = max(key, excluded.key)
		WHERE (payer, payee, amount) = (excluded.payer, excluded.payee, excluded.amount)`
)

// archive holds the exported entries of all accounts.
type archive struct{ db *sql.DB }

func openArchive(ctx context.Context, path string) (*archive, error) {
	db, err := sql.Open("sqlite", path+"?_pragma=busy_timeout(10000)")
	if err != nil {
		return nil, err
	}
	if _, err := db.ExecContext(ctx, archiveSchema); err != nil {
		_ = db.Close() // The first error is the cause.
		return nil, err
	}
	return &archive{db}, nil
}

// lastKey returns the key of an account's newest entry, or "" if it has none.
func (a *archive) lastKey(ctx context.Context, account string) (key string, err error) {
	row := a.db.QueryRowContext(ctx, "SELECT coalesce(max(key), '') FROM entries WHERE account = ?", account)
	err = row.Scan(&key)
	return key, err
}

// store adds entries of an account in one transaction.
func (a *archive) store(ctx context.Context, account string, entries []storedEntry) error {
	tx, err := a.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	for _, e := range entries {
		if err := insert(ctx, tx, account, e); err != nil {
			return err
		}
	}
	return tx.Commit()
}

func insert(ctx context.Context, tx *sql.Tx, account string, e storedEntry) error {
	r, err := tx.ExecContext(ctx, storeEntry, account, e.ID, e.Key, e.From, e.To, e.Amount, e.Time.Format(time.RFC3339Nano))
	if err != nil {
		return err
	}
	stored, err := r.RowsAffected()
	if err == nil && stored == 0 {
		return fmt.Errorf("the archive has another transfer with the ID of %q", e.Key)
	}
	return err
}
