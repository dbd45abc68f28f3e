-- The statements that the clients in all languages share, in the format of the inbox's
-- statements.sql. {ids} and {times} are the events' id and created_at, separated by commas.

-- name: now postgres
CAST(extract(epoch FROM statement_timestamp()) * 1000 AS bigint)
-- name: now mysql
(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(3)) DIV 1000)
-- name: now sqlite
CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)

-- name: add
INSERT INTO kvonce_outbox_events (outbox, event_key, topic, order_key, headers, body, created_at)
VALUES (?, ?, ?, ?, ?, ?, {now})

-- Naming the column stops a relay while the primary key is missing, as during pg_restore.
-- name: register postgres sqlite
INSERT INTO kvonce_outbox_relays (outbox) VALUES (?) ON CONFLICT (outbox) DO NOTHING
-- name: register mysql
INSERT IGNORE INTO kvonce_outbox_relays (outbox) VALUES (?)
-- name: unregister
DELETE FROM kvonce_outbox_relays WHERE outbox = ?

-- ABS lets a lease expire after the clock was set back, or after a failover to a slower clock.
-- name: lease
UPDATE kvonce_outbox_relays SET owner = ?, failing = ?, renewed_at = {now}
WHERE outbox = ? AND (owner IN (?, '') OR failing <> 0 OR ABS({now} - renewed_at) > 5000)
-- name: release
UPDATE kvonce_outbox_relays SET owner = '' WHERE outbox = ? AND owner = ?

-- A queue's statistics are always outdated, so the planner must not choose by them. A frozen relay
-- must not delay VACUUM, and the commit must be a durable one. A row security policy must cause an
-- error instead of hiding events.
-- name: configure postgres
SELECT set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
  set_config('enable_sort', 'off', true), set_config('jit', 'off', true), set_config('work_mem', '256MB', true),
  set_config('idle_in_transaction_session_timeout', '20s', true), set_config('row_security', 'off', true),
  set_config('synchronous_commit', replace(current_setting('synchronous_commit'), 'off', 'on'), true)

-- The first half selects retries, and the second half first attempts, so neither starves the other.
-- OFFSET 0, the concatenation and the subtraction keep the planner on the index of blocked keys. The
-- second half passes every event behind a failing one, so work_mem lets NOT IN use a hash table.
-- name: read postgres sqlite
SELECT * FROM (
  SELECT id, created_at, failures, event_key, topic, order_key, headers, body FROM kvonce_outbox_events e
  WHERE outbox = ? AND retry_at > 0 AND retry_at <= {now} AND NOT EXISTS (
    SELECT 1 FROM kvonce_outbox_events b
    WHERE b.order_key = e.order_key AND b.retry_at <> 0 AND b.outbox || '' = e.outbox AND e.id - b.id > 0
    LIMIT 1 OFFSET 0)
  ORDER BY retry_at, id LIMIT ?
) AS due UNION ALL SELECT * FROM (
  WITH own AS (SELECT CAST(? AS text) AS name)
  SELECT id, created_at, failures, event_key, topic, order_key, headers, body FROM kvonce_outbox_events
  WHERE outbox = (SELECT name FROM own) AND retry_at <= 0 AND (order_key IS NULL OR order_key NOT IN (
    SELECT order_key FROM kvonce_outbox_events
    WHERE outbox = (SELECT name FROM own) AND retry_at > 0 AND order_key IS NOT NULL))
  ORDER BY retry_at, id LIMIT 200
) AS untried
-- name: read mysql
(
  SELECT id, created_at, failures, event_key, topic, order_key, headers, body
  FROM kvonce_outbox_events e FORCE INDEX (queue)
  WHERE outbox = ? AND retry_at > 0 AND retry_at <= {now} AND NOT EXISTS (
    SELECT 1 FROM kvonce_outbox_events b FORCE INDEX (blocked)
    WHERE b.blocked_key = e.order_key AND b.outbox = e.outbox AND b.id < e.id)
  ORDER BY retry_at, id LIMIT ?
) UNION ALL (
  SELECT id, created_at, failures, event_key, topic, order_key, headers, body
  FROM (
    SELECT id AS next_id FROM kvonce_outbox_events e FORCE INDEX (queue)
    WHERE outbox = ? AND retry_at <= 0 AND (
      SELECT 1 FROM kvonce_outbox_events b FORCE INDEX (blocked)
      WHERE b.blocked_key = e.order_key AND b.outbox = e.outbox LIMIT 1) IS NULL
    ORDER BY retry_at, id LIMIT 200
  ) AS untried STRAIGHT_JOIN kvonce_outbox_events FORCE INDEX (PRIMARY) ON id = next_id
)

-- After a restore, an ID can belong to another event, so these statements also compare the time. On
-- MySQL, a table scan would wait for every transaction that is adding an event.
-- name: delete postgres sqlite
DELETE FROM kvonce_outbox_events WHERE id IN ({ids}) AND created_at IN ({times})
-- name: delete mysql
DELETE e FROM kvonce_outbox_events e FORCE INDEX (PRIMARY) WHERE id IN ({ids}) AND created_at IN ({times})
-- name: hold postgres sqlite
UPDATE kvonce_outbox_events SET retry_at = {now} + 5000 WHERE id IN ({ids}) AND created_at IN ({times})
-- name: hold mysql
UPDATE kvonce_outbox_events FORCE INDEX (PRIMARY) SET retry_at = {now} + 5000
WHERE id IN ({ids}) AND created_at IN ({times})
-- There is one such statement for each failure. Losing it is harmless, so it need not wait for the disk.
-- name: fail postgres
UPDATE kvonce_outbox_events SET failures = failures + 1, retry_at = {now} + ?, last_error = ?
WHERE id = ? AND created_at = ? AND set_config('synchronous_commit', 'off', true) = 'off'
-- name: fail mysql sqlite
UPDATE kvonce_outbox_events SET failures = failures + 1, retry_at = {now} + ?, last_error = ?
WHERE id = ? AND created_at = ?

-- The columns are the number of events, the number of failing events, and the oldest event's age.
-- The count has a limit, so that a relay can afford it with any backlog.
-- name: status
SELECT (SELECT COUNT(*) FROM (SELECT 1 FROM kvonce_outbox_events WHERE outbox = ? LIMIT 1000000) AS counted),
  COUNT(NULLIF(failures, 0)), COALESCE({now} - MIN(created_at), 0)
FROM (
  SELECT failures, created_at FROM kvonce_outbox_events WHERE outbox = ? AND retry_at > 0
  UNION ALL SELECT * FROM (
    SELECT failures, created_at FROM kvonce_outbox_events WHERE outbox = ? AND retry_at <= 0
    ORDER BY retry_at, id LIMIT 1
  ) AS untried
) AS oldest

-- This statement fails on any other kind of database.
-- name: check_dialect postgres
SELECT current_setting('server_version')
-- name: check_dialect mysql
SELECT @@version
-- name: check_dialect sqlite
SELECT sqlite_version()

-- name: check_version
SELECT COALESCE(MAX(version), 0) FROM kvonce_outbox_schema

-- This returns 1 if the table is where CREATE TABLE would put it, not just on the search path.
-- name: check_exists postgres
SELECT COUNT(*) FROM pg_tables WHERE schemaname = current_schema() AND tablename = '{table}'
-- name: check_exists mysql sqlite
SELECT COUNT(*) + 1 FROM {table} WHERE 1 = 0

-- This returns 0 if the table is not transactional and durable.
-- name: check_engine postgres
SELECT COUNT(*) FROM pg_class WHERE oid = to_regclass('{table}') AND relpersistence = 'p'
-- name: check_engine mysql
SELECT COUNT(*) FROM information_schema.tables
WHERE table_schema = DATABASE() AND table_name = '{table}' AND engine = 'InnoDB'
-- name: check_engine sqlite
SELECT COUNT(*) FROM pragma_journal_mode, pragma_database_list
WHERE name = 'main' AND journal_mode <> 'off' AND (journal_mode <> 'memory' OR file = '')

-- These statements need the permissions of the others, but change nothing.
-- name: check_insert postgres sqlite
INSERT INTO {table} (outbox) SELECT outbox FROM {table} WHERE 1 = 0
-- name: check_insert mysql
INSERT IGNORE INTO {table} (outbox) SELECT outbox FROM {table} WHERE 1 = 0
-- name: check_update
UPDATE {table} SET outbox = outbox WHERE 1 = 0
-- name: check_delete
DELETE FROM {table} WHERE 1 = 0

-- This returns the settings that would make commits durable, or '' if they are. On PostgreSQL, where
-- an error would abort the caller's transaction, it needs no permission and allows a missing setting.
-- name: check_durability postgres
SELECT concat_ws(' and ', CASE current_setting('fsync', true) WHEN 'off' THEN 'fsync = on' END,
  CASE current_setting('synchronous_commit', true) WHEN 'off' THEN 'synchronous_commit = on' END) AS remedy
-- name: check_durability mysql
SELECT CONCAT_WS(' and ', IF(@@innodb_flush_log_at_trx_commit IN (0, 2), 'innodb_flush_log_at_trx_commit = 1', NULL),
  IF(@@log_bin AND @@sync_binlog <> 1, 'sync_binlog = 1', NULL))
-- name: check_durability sqlite
SELECT CASE WHEN file = '' THEN ''
  WHEN journal_mode = 'delete' AND synchronous < 3 THEN 'PRAGMA synchronous = EXTRA'
  WHEN synchronous < 2 THEN 'PRAGMA synchronous = FULL' ELSE '' END
FROM pragma_synchronous, pragma_journal_mode, pragma_database_list WHERE name = 'main'

-- This returns the quoted names of the other schemas that have the table.
-- name: other_schemas postgres
SELECT quote_ident(nspname) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relname = 'kvonce_outbox_events' AND c.oid <> to_regclass('kvonce_outbox_events') AND relkind IN ('r', 'p')
  AND relpersistence <> 't' AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
ORDER BY nspname
-- name: other_schemas mysql
SELECT CONCAT('`', REPLACE(table_schema, '`', '``'), '`') FROM information_schema.tables
WHERE table_name = 'kvonce_outbox_events' AND (table_schema = DATABASE()) IS NOT TRUE ORDER BY table_schema

-- This returns 1 if {schema} has an old event of the outbox {hex_name}, and no relay has run there
-- recently. A migration may have locked the tables, so the time is limited: by limit_time in the same
-- transaction on PostgreSQL, by the first comment on MariaDB, and by the second one on MySQL.
-- name: has_unrelayed postgres
SELECT COUNT(*) FROM (
  SELECT outbox, created_at FROM {schema}.kvonce_outbox_events
  WHERE outbox = convert_from(decode('{hex_name}', 'hex'), 'UTF8') ORDER BY retry_at, id LIMIT 1
) AS e WHERE {now} - created_at > 15000 AND NOT EXISTS (
  SELECT 1 FROM {schema}.kvonce_outbox_relays r WHERE r.outbox = e.outbox AND ABS({now} - renewed_at) < 15000)
-- name: has_unrelayed mysql
/*M! SET STATEMENT max_statement_time = 0.25 FOR */ SELECT /*+ MAX_EXECUTION_TIME(250) */ COUNT(*) FROM (
  SELECT outbox, created_at FROM {schema}.kvonce_outbox_events
  WHERE outbox = X'{hex_name}' ORDER BY retry_at, id LIMIT 1
) AS e WHERE {now} - created_at > 15000 AND NOT EXISTS (
  SELECT 1 FROM {schema}.kvonce_outbox_relays r WHERE r.outbox = e.outbox AND ABS({now} - renewed_at) < 15000)
-- name: limit_time postgres
SELECT set_config('statement_timeout', '250ms', true)
