package main

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"errors"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func runBatch(ctx context.Context, db *sql.DB, s *source) error {
	inbox, err := open(ctx, db)
	if err != nil {
		return err
	}
	return inbox.RunBatch(ctx, s, creditAll, consume.WithConcurrency(*concurrency))
}

func creditAll(ctx context.Context, tx *sql.Tx, messages []consume.Message) (_ map[string][]byte, failed error) {
	if *concurrency == 1 { // The same statement as in Run, so that only the inboxes differ.
		result, err := credit(ctx, tx, messages[0])
		return map[string][]byte{messages[0].Key: result}, err
	}
	ids, results := make([]int, len(messages)), make(map[string][]byte, len(messages))
	for i, m := range messages {
		ids[i], results[m.Key], failed = number(m)%accounts, []byte("paid"), errors.Join(failed, failure(m))
	}
	_, err := tx.ExecContext(ctx, `INSERT INTO accounts AS a SELECT id, count(*) FROM unnest($1::int[]) AS id
		GROUP BY id ORDER BY id ON CONFLICT (id) DO UPDATE SET balance = a.balance + excluded.balance`, ids)
	return results, errors.Join(err, failed)
}

// runByHand inserts each batch's keys with one statement. It stores no results, and handles no failures.
func runByHand(ctx context.Context, db *sql.DB, s *source) error {
	for messages := range slices.Chunk(s.messages, *concurrency) {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		fresh, err := insertKeys(ctx, tx, messages)
		if err == nil {
			_, err = creditAll(ctx, tx, fresh)
		}
		if err := errors.Join(err, tx.Commit()); err != nil {
			return err
		}
	}
	s.end = time.Now()
	return nil
}

func insertKeys(ctx context.Context, tx *sql.Tx, messages []consume.Message) (fresh []consume.Message, _ error) {
	byKey, keys, fingerprints := map[string]consume.Message{}, []string{}, [][]byte{}
	for _, m := range messages {
		byKey[m.Key], keys, fingerprints = m, append(keys, m.Key), append(fingerprints, new(sha256.Sum256(m.Body))[:])
	}
	rows, err := tx.QueryContext(ctx, `INSERT INTO inbox SELECT 'payments', *, NULL, $3::bigint FROM unnest($1::text[], $2::bytea[])
		ON CONFLICT DO NOTHING RETURNING message_key`, keys, fingerprints, time.Now().Add(sqlinbox.DefaultRetention).UnixMilli())
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		var key string
		if err := rows.Scan(&key); err != nil {
			return nil, err
		}
		fresh = append(fresh, byKey[key])
	}
	return fresh, rows.Err()
}
