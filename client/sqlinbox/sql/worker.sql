-- The statements of consumers and operators, in the format of statements.sql.

-- name: reject
UPDATE kvonce_inbox_messages SET state = 'dead', result = ?, expires_at = NULL WHERE id = ?

-- The Spring starter stores and erases its follow-up mark with this statement.
-- name: replace_result
UPDATE kvonce_inbox_messages SET result = ? WHERE id = ? AND state = 'done' AND result = ?

-- name: lock_failures postgres sqlite
INSERT INTO kvonce_inbox_failures (id, consumer, message_key, expires_at) VALUES (?, ?, ?, {now} + ?)
ON CONFLICT (id) DO UPDATE SET expires_at = excluded.expires_at
RETURNING failures, lost, crashes, running, alone, last_error
-- name: lock_failures mysql
INSERT INTO kvonce_inbox_failures (id, consumer, message_key, expires_at) VALUES (?, ?, ?, {now} + ?)
ON DUPLICATE KEY UPDATE expires_at = VALUES(expires_at)
-- name: lock_failures_read mysql
SELECT failures, lost, crashes, running, alone, last_error FROM kvonce_inbox_failures WHERE id = ? FOR UPDATE

-- name: save_failures
UPDATE kvonce_inbox_failures SET failures = ?, lost = ?, crashes = ?, running = ?, alone = ?, last_error = ? WHERE id = ?
-- name: count_failure
UPDATE kvonce_inbox_failures SET failures = failures + 1, last_error = ? WHERE id = ?
-- name: delete_failures
DELETE FROM kvonce_inbox_failures WHERE id = ?

-- name: count_done
SELECT COUNT(*) FROM kvonce_inbox_messages WHERE id = ? AND state = 'done'
-- A discarded row does not count, because it would take an earlier wrong body for the correction.
-- name: count_retained
SELECT COUNT(*) FROM kvonce_inbox_messages
WHERE id = ? AND state <> 'discarded' AND (state NOT IN ('done', 'stale') OR expires_at > {now} + ?)

-- name: retry
UPDATE kvonce_inbox_messages SET state = 'released', expires_at = NULL WHERE id = ? AND state IN ('dead', 'discarded')
-- name: release
UPDATE kvonce_inbox_messages SET state = 'released', expires_at = NULL WHERE id = ? AND state = 'pending'
-- name: readmit
UPDATE kvonce_inbox_messages SET state = 'released' WHERE id = ? AND fingerprint = ? AND state = 'dead'
-- name: release_all
UPDATE kvonce_inbox_messages SET state = 'released' WHERE expires_at IS NULL AND state = 'dead' AND consumer = ?
-- name: discard
UPDATE kvonce_inbox_messages SET state = 'discarded', expires_at = {now} + ? WHERE id = ? AND state IN ('dead', 'released')
-- name: resolve
UPDATE kvonce_inbox_messages SET state = 'done', result = ?, expires_at = {now} + ? WHERE id = ? AND state = 'pending'

-- This returns 1 if the table is where CREATE TABLE would put it, not just on the search path.
-- name: check_exists postgres
SELECT COUNT(*) FROM pg_tables WHERE schemaname = current_schema() AND tablename = '{table}'
-- name: check_exists mysql sqlite
SELECT COUNT(*) + 1 FROM {table} WHERE 1 = 0

-- These statements need the permissions of the others, but change nothing.
-- name: check_insert
INSERT INTO {table} SELECT * FROM {table} WHERE 1 = 0
-- name: check_update
UPDATE {table} SET expires_at = expires_at WHERE 1 = 0
-- name: check_delete
DELETE FROM {table} WHERE 1 = 0
