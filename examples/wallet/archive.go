package main

import (
	"context"
	"database/sql"
	"time"

	_ "modernc.org/sqlite"
)

// If a restore loses a transfer and it runs again, it has two entries. The view counts it once. The
// table keeps both, because an ID that ran twice by mistake looks the same and must leave a trace.
const archiveSchema = `
	CREATE TABLE IF NOT EXISTS entries (
		account TEXT, key TEXT, id TEXT, payer TEXT, payee TEXT, amount INTEGER, time TEXT,
		PRIMARY KEY (account, key, id));
	CREATE VIEW IF NOT EXISTS transfers AS
		SELECT account, max(key) AS key, id, payer, payee, amount, time FROM entries
		GROUP BY account, id, payer, payee, amount`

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

// store adds entries of an account in one transaction, and skips those that it has.
func (a *archive) store(ctx context.Context, account string, entries []storedEntry) error {
	tx, err := a.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	insert, err := tx.PrepareContext(ctx, "INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO NOTHING")
	if err != nil {
		return err
	}
	for _, e := range entries {
		_, err := insert.ExecContext(ctx, account, e.Key, e.ID, e.From, e.To, e.Amount, e.Time.Format(time.RFC3339Nano))
		if err != nil {
			return err
		}
	}
	return tx.Commit()
}
