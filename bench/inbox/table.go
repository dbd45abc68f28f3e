package main

import (
	"context"
	"fmt"
	"log"
	"time"
)

// createInbox generates rows of the same shape as the dataset's records. Cluster time is counted
// from the Unix epoch.
const createInbox = `
	create table inbox as select
		'payments-' || i %% %d as consumer,
		md5(int8send(i))::uuid::text as message_key,
		sha256(int8send(i)) as fingerprint,
		int4send(hashint8(i)) as result,
		timestamptz 'epoch' + (i + 1) * %d * interval '1 millisecond' as finished_at
	from (select generate_series(0, %d::bigint - 1) as i) numbers`

// processMessage records a message and debits an account, unless the message is a duplicate.
const processMessage = `
	with new as (insert into inbox values ($1, $2, $3, $4, now()) on conflict do nothing returning 1)
	update accounts set balance = balance + $5 where id = $6 and exists (select from new)`

// deleteExpired has a lower bound so that it does not scan rows that were deleted earlier.
const deleteExpired = `delete from inbox where finished_at >= $1 and finished_at < $2`

// inboxTable is the inbox pattern in PostgreSQL, as in examples/external, with expiry added.
type inboxTable struct {
	traffic
	db      *postgres
	oldest  message // the oldest message that has not been deleted
	deleted int64
}

func loadInboxTable(ctx context.Context, db *postgres, d dataset) (*inboxTable, error) {
	log.Printf("loading %d rows into PostgreSQL", d.records)
	for _, statement := range []string{
		fmt.Sprintf(createInbox, consumers, d.interval, d.records),
		"alter table inbox add primary key (consumer, message_key)",
		"create index on inbox (finished_at)",
		"create table accounts (id bigint primary key, balance bigint not null)",
		fmt.Sprintf("insert into accounts select id, 0 from generate_series(0, %d) id", accounts-1),
		"vacuum analyze",
		"checkpoint",
	} {
		if _, err := db.admin.Exec(ctx, statement); err != nil {
			return nil, fmt.Errorf("%s: %w", statement, err)
		}
	}
	return &inboxTable{traffic: traffic{dataset: d}, db: db}, nil
}

func (t *inboxTable) process(ctx context.Context, m message) error {
	tag, err := t.db.pool.Exec(ctx, processMessage,
		m.consumer(), m.key(), m.fingerprint(), m.result(), amount, m.account())
	if err == nil && tag.RowsAffected() != 1 {
		return fmt.Errorf("message %d debited %d accounts, expected 1", m, tag.RowsAffected())
	}
	return err
}

func (t *inboxTable) expireBefore(ctx context.Context, m message) error {
	from, to := time.UnixMilli(int64(t.since(t.oldest))), time.UnixMilli(int64(t.since(m)))
	tag, err := t.db.admin.Exec(ctx, deleteExpired, from, to)
	if err != nil {
		return err
	}
	t.oldest = m
	t.deleted += tag.RowsAffected()
	return nil
}

// bytesPerRow returns the size of the table and its indexes per live row. It excludes the WAL.
func (t *inboxTable) bytesPerRow(ctx context.Context) (float64, error) {
	var size int64
	err := t.db.admin.QueryRow(ctx, "select pg_total_relation_size('inbox')").Scan(&size)
	return float64(size) / float64(t.records+t.sent.Load()-t.deleted), err
}
