-- The statements of Go's HTTP middleware. See statements.sql for the format.

-- A claim waits for a running attempt, and holds its connection meanwhile. The probe finds that
-- attempt without waiting, but only the claim decides whether a handler runs. The first column reports
-- whether the request's legacy key has a row, and the second whether its own row is free.
-- name: probe_request postgres
SELECT EXISTS (SELECT 1 FROM kvonce_inbox_messages WHERE id = ?), pg_try_advisory_xact_lock(CAST(? AS bigint))
-- This fails if the row is locked. Galera would reject GET_LOCK.
-- name: probe_request mysql
SELECT EXISTS (SELECT 1 FROM kvonce_inbox_messages AS legacy WHERE legacy.id = ?), COUNT(*) >= 0
FROM kvonce_inbox_messages WHERE id = ? FOR UPDATE NOWAIT
-- name: probe_request sqlite
SELECT EXISTS (SELECT 1 FROM kvonce_inbox_messages WHERE id = ?), ? IS NOT NULL

-- The probe's gap lock would deadlock with other claims, and its snapshot would hide recent commits
-- from a handler that reads after it has waited for a lock.
-- name: end_probe mysql
ROLLBACK AND CHAIN

-- This takes the write lock, for which SQLite does not wait after a read.
-- name: begin_request sqlite
DELETE FROM kvonce_inbox_messages WHERE 0

-- Without a claimed row, only a savepoint shows whether a deadlock has ended the transaction.
-- name: begin_unrecorded mysql
SAVEPOINT kvonce_request
-- name: end_unrecorded mysql
RELEASE SAVEPOINT kvonce_request
-- A failed commit would not show that a failed statement has aborted the transaction.
-- name: end_unrecorded postgres
SELECT 1
