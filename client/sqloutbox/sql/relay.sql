-- The statements of a relay, in the format of statements.sql. {ids} and {times} are events' id and
-- created_at, separated by commas. SQLite's columns accept any type, so the casts to bigint keep one
-- malformed row from failing a whole page.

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
-- name: owner
SELECT owner FROM kvonce_outbox_relays WHERE outbox = ?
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

-- This returns 1 if the optional index can be used. Only MySQL reads the first comment, and only
-- MariaDB the second.
-- name: has_index postgres
SELECT COUNT(*) FROM pg_index JOIN pg_class c ON c.oid = indexrelid
WHERE indrelid = to_regclass('kvonce_outbox_events') AND relname = 'kvonce_outbox_events_lap' AND indisvalid
-- name: has_index mysql
SELECT COUNT(*) FROM information_schema.statistics
WHERE table_schema = DATABASE() AND table_name = 'kvonce_outbox_events' AND index_name = 'lap' AND seq_in_index = 1
  /*!80000 AND is_visible = 'YES' */ /*M!100600 AND ignored = 'NO' */
-- name: has_index sqlite
SELECT COUNT(*) FROM sqlite_master WHERE name = 'kvonce_outbox_events_lap'

-- A relay only quotes this in a warning.
-- name: create_index postgres
CREATE INDEX CONCURRENTLY kvonce_outbox_events_lap ON kvonce_outbox_events (outbox, order_key, id) WHERE retry_at = 0
-- name: create_index mysql
SET SESSION lock_wait_timeout = 2; ALTER TABLE kvonce_outbox_events ADD INDEX lap (outbox, retry_at, order_key, id), ALGORITHM=INPLACE, LOCK=NONE
-- name: create_index sqlite
CREATE INDEX kvonce_outbox_events_lap ON kvonce_outbox_events (outbox, order_key, id) WHERE retry_at = 0

-- This returns a remedy if a later event can get a lower ID, or else ''. The table is read before
-- the sequence, so writers cannot cause a false warning. query_to_xml postpones the lookup of
-- a relation that may be missing or forbidden. The view pg_sequences would lock every sequence.
-- name: check_ids postgres
SELECT CASE
  WHEN CASE WHEN has_table_privilege(to_regclass('pg_catalog.pg_dist_node'), 'SELECT') THEN
    xpath_exists('//nodeid', query_to_xml('SELECT nodeid FROM pg_dist_node, pg_dist_partition
      WHERE hasmetadata AND groupid <> 0 AND CAST(logicalrelid AS oid) = ' || events, false, false, '')) END
  THEN 'each Citus node has its own range of IDs, so keep the outbox in local tables on the coordinator'
  WHEN seqcache > 1 THEN 'each connection caches IDs, so run ALTER SEQUENCE ' || seq || ' CACHE 1'
  WHEN CASE WHEN has_sequence_privilege(seq, 'SELECT') THEN
    xpath_exists('//last_value', query_to_xml('SELECT last_value FROM ' || seq
      || ' WHERE last_value + CAST(is_called AS integer) <= ' || (SELECT MAX(id) FROM kvonce_outbox_events),
      false, false, '')) END
  THEN 'the sequence is behind the table, so pause the writers and run SELECT setval(' || quote_literal(seq)
    || ', MAX(id)) FROM kvonce_outbox_events'
  ELSE '' END AS remedy
FROM CAST(to_regclass('kvonce_outbox_events') AS oid) AS events,
  pg_get_serial_sequence('kvonce_outbox_events', 'id') AS seq LEFT JOIN pg_sequence ON seqrelid = to_regclass(seq)

-- After SQLSTATE 0A000, this returns a remedy if Citus is the cause, and otherwise returns '' or fails.
-- A cached plan that a migration has outdated causes the same code, and messages may be translated.
-- name: check_local postgres
SELECT COALESCE(MIN('Citus cannot run a relay on ' || CAST(logicalrelid AS text)
  || ', so keep the outbox in local tables on the coordinator'), '') AS remedy
FROM pg_dist_partition WHERE logicalrelid IN (to_regclass('kvonce_outbox_events'), to_regclass('kvonce_outbox_relays'))

-- The pages due, unordered, keys and oldest have the same columns. The last one is not NULL if a
-- failing event blocks the row. As a condition, it would let a page read any number of rows. The
-- arithmetic and the concatenation keep the planner on the intended indexes.
-- name: due postgres
SELECT id, CAST(created_at AS bigint), CAST(failures AS bigint), CAST(retry_at AS bigint),
  topic, order_key, (
  SELECT 1 FROM kvonce_outbox_events b
  WHERE b.order_key = e.order_key AND b.retry_at <> 0 AND b.outbox || '' = e.outbox AND e.id - b.id > 0
  LIMIT 1) AS blocked
FROM kvonce_outbox_events e
WHERE outbox = ? AND retry_at >= ? AND (retry_at > ? OR id > ?) AND retry_at <= ? AND retry_at <= {now}
ORDER BY retry_at, id LIMIT 200
-- name: due mysql
SELECT id, created_at, failures, retry_at, topic, order_key, (
  SELECT 1 FROM kvonce_outbox_events b FORCE INDEX (blocked)
  WHERE b.blocked_key = e.order_key AND b.outbox = e.outbox AND e.id - b.id > 0 LIMIT 1) AS blocked
FROM kvonce_outbox_events e FORCE INDEX (queue)
WHERE outbox = ? AND retry_at >= ? AND (retry_at > ? OR id > ?) AND retry_at <= ? AND retry_at <= {now}
ORDER BY retry_at, id LIMIT 200
-- name: due sqlite
SELECT id, CAST(created_at AS bigint), CAST(failures AS bigint), CAST(retry_at AS bigint),
  topic, order_key, (
  SELECT 1 FROM kvonce_outbox_events b INDEXED BY kvonce_outbox_events_blocked
  WHERE b.order_key = e.order_key AND b.retry_at <> 0 AND b.outbox || '' = e.outbox AND e.id - b.id > 0
  LIMIT 1) AS blocked
FROM kvonce_outbox_events e
WHERE outbox = ? AND retry_at >= ? AND (retry_at > ? OR id > ?) AND retry_at <= ? AND retry_at <= {now}
ORDER BY retry_at, id LIMIT 200

-- name: unordered postgres
SELECT id, created_at, failures, retry_at, topic, order_key, NULL AS blocked FROM kvonce_outbox_events
WHERE outbox = ? AND retry_at = 0 AND order_key IS NULL AND id > ? AND id <= ?
ORDER BY order_key, id LIMIT 200
-- name: unordered mysql
SELECT id, created_at, failures, retry_at, topic, order_key, NULL AS blocked
FROM kvonce_outbox_events FORCE INDEX (lap)
WHERE outbox = ? AND retry_at = 0 AND order_key IS NULL AND id > ? AND id <= ?
ORDER BY id LIMIT 200
-- name: unordered sqlite
SELECT id, CAST(created_at AS bigint), CAST(failures AS bigint), CAST(retry_at AS bigint),
  topic, order_key, NULL AS blocked
FROM kvonce_outbox_events INDEXED BY kvonce_outbox_events_lap
WHERE outbox = ? AND retry_at = 0 AND order_key IS NULL AND id > ? AND id <= ?
ORDER BY id LIMIT 200

-- name: keys postgres
SELECT id, created_at, failures, retry_at, topic, order_key, (
  SELECT 1 FROM kvonce_outbox_events b
  WHERE b.order_key = e.order_key AND b.retry_at <> 0 AND b.outbox || '' = e.outbox LIMIT 1) AS blocked
FROM kvonce_outbox_events e
WHERE outbox = ? AND retry_at = 0 AND order_key >= ? AND id + 0 <= ?
ORDER BY order_key, id LIMIT 200
-- name: keys mysql
SELECT id, created_at, failures, retry_at, topic, order_key, (
  SELECT 1 FROM kvonce_outbox_events b FORCE INDEX (blocked)
  WHERE b.blocked_key = e.order_key AND b.outbox = e.outbox LIMIT 1) AS blocked
FROM kvonce_outbox_events e FORCE INDEX (lap)
WHERE outbox = ? AND retry_at = 0 AND order_key >= ? AND id + 0 <= ?
ORDER BY order_key, id LIMIT 200
-- name: keys sqlite
SELECT id, CAST(created_at AS bigint), CAST(failures AS bigint), CAST(retry_at AS bigint),
  topic, order_key, (
  SELECT 1 FROM kvonce_outbox_events b INDEXED BY kvonce_outbox_events_blocked
  WHERE b.order_key = e.order_key AND b.retry_at <> 0 AND b.outbox || '' = e.outbox LIMIT 1) AS blocked
FROM kvonce_outbox_events e INDEXED BY kvonce_outbox_events_lap
WHERE outbox = ? AND retry_at = 0 AND order_key >= ? AND id + 0 <= ?
ORDER BY order_key, id LIMIT 200

-- This skips many blocked keys faster than pages would. It returns the first key that is not
-- blocked, or else the last key that it has read, or NULL at the end.
-- name: skip postgres
SELECT COALESCE(MIN(CASE WHEN (
  SELECT 1 FROM kvonce_outbox_events b
  WHERE b.order_key = e.order_key AND b.retry_at <> 0 AND b.outbox || '' = e.outbox LIMIT 1) IS NULL
  THEN order_key END), MAX(order_key)) AS next_key
FROM (SELECT DISTINCT outbox, order_key FROM (
  SELECT outbox, order_key FROM kvonce_outbox_events
  WHERE outbox = ? AND retry_at = 0 AND order_key >= ? ORDER BY order_key LIMIT 5000) AS ahead) AS e
-- name: skip mysql
SELECT COALESCE(MIN(CASE WHEN (
  SELECT 1 FROM kvonce_outbox_events b FORCE INDEX (blocked)
  WHERE b.blocked_key = e.order_key AND b.outbox = e.outbox LIMIT 1) IS NULL
  THEN order_key END), MAX(order_key)) AS next_key
FROM (SELECT DISTINCT outbox, order_key FROM (
  SELECT outbox, order_key FROM kvonce_outbox_events FORCE INDEX (lap)
  WHERE outbox = ? AND retry_at = 0 AND order_key >= ? ORDER BY order_key LIMIT 5000) AS ahead) AS e
-- name: skip sqlite
SELECT COALESCE(MIN(CASE WHEN (
  SELECT 1 FROM kvonce_outbox_events b INDEXED BY kvonce_outbox_events_blocked
  WHERE b.order_key = e.order_key AND b.retry_at <> 0 AND b.outbox || '' = e.outbox LIMIT 1) IS NULL
  THEN order_key END), MAX(order_key)) AS next_key
FROM (SELECT DISTINCT outbox, order_key FROM (
  SELECT outbox, order_key FROM kvonce_outbox_events INDEXED BY kvonce_outbox_events_lap
  WHERE outbox = ? AND retry_at = 0 AND order_key >= ? ORDER BY order_key LIMIT 5000) AS ahead) AS e

-- Without the index, this replaces unordered and keys. {ids} has an event of each busy batch. It
-- reads past every event that is blocked or busy, so work_mem lets NOT IN use a hash table.
-- name: oldest postgres sqlite
WITH own AS (SELECT CAST(? AS text) AS name)
SELECT id, CAST(created_at AS bigint), CAST(failures AS bigint), CAST(retry_at AS bigint),
  topic, order_key, NULL AS blocked FROM kvonce_outbox_events
WHERE outbox = (SELECT name FROM own) AND retry_at <= 0 AND id NOT IN ({ids}) AND (order_key IS NULL OR order_key NOT IN (
  SELECT order_key FROM kvonce_outbox_events
  WHERE outbox = (SELECT name FROM own) AND retry_at > 0 AND order_key IS NOT NULL
  UNION ALL SELECT order_key FROM kvonce_outbox_events WHERE id IN ({ids}) AND order_key IS NOT NULL))
ORDER BY retry_at, id LIMIT 200
-- name: oldest mysql
SELECT id, created_at, failures, retry_at, topic, order_key, NULL AS blocked FROM (
  SELECT id AS next_id FROM kvonce_outbox_events e FORCE INDEX (queue)
  WHERE outbox = ? AND retry_at <= 0 AND id + 0 NOT IN ({ids}) AND (order_key IS NULL OR order_key NOT IN (
    SELECT order_key FROM (
      SELECT DISTINCT order_key FROM kvonce_outbox_events FORCE INDEX (PRIMARY)
      WHERE id IN ({ids}) AND order_key IS NOT NULL) AS busy)
  ) AND (
    SELECT 1 FROM kvonce_outbox_events b FORCE INDEX (blocked)
    WHERE b.blocked_key = e.order_key AND b.outbox = e.outbox LIMIT 1) IS NULL
  ORDER BY retry_at, id LIMIT 200
) AS untried STRAIGHT_JOIN kvonce_outbox_events FORCE INDEX (PRIMARY) ON id = next_id ORDER BY id

-- This returns the upper bounds of a pass: the ID for unordered and keys, and the time for due.
-- name: top
SELECT COALESCE(MAX(id), 0) AS last_id, {now} AS now_ms FROM kvonce_outbox_events

-- name: load postgres sqlite
SELECT id, {now} - CAST(created_at AS bigint) AS age_ms, event_key, headers, body
FROM kvonce_outbox_events WHERE id IN ({ids})
-- name: load mysql
SELECT id, {now} - created_at AS age_ms, event_key, headers, body FROM kvonce_outbox_events FORCE INDEX (PRIMARY)
WHERE id IN ({ids})

-- After a restore, an ID can belong to another event, so these statements also compare the time. On
-- MySQL, a table scan would wait for every transaction that is adding an event.
-- name: delete postgres sqlite
DELETE FROM kvonce_outbox_events WHERE id IN ({ids}) AND CAST(created_at AS bigint) IN ({times})
-- An alias would fail on a connection without a current database.
-- name: delete mysql
DELETE kvonce_outbox_events FROM kvonce_outbox_events FORCE INDEX (PRIMARY)
WHERE id IN ({ids}) AND created_at IN ({times})
-- There is one such statement for each failure. Losing it is harmless, so it need not wait for the disk.
--
-- PostgreSQL would keep a table scan that it has planned while the table was small. The subquery never
-- runs, but makes a plan for unknown parameters look expensive, so each call is planned for the
-- table's current size. A transaction with configure would let a frozen relay keep the row's lock.
-- name: fail postgres
UPDATE kvonce_outbox_events SET failures = failures + 1, retry_at = {now} + ?, last_error = ?
WHERE id = ? AND created_at = COALESCE(?, (SELECT COUNT(*) FROM generate_series(1, 100000)))
  AND set_config('synchronous_commit', 'off', true) = 'off'
-- name: fail mysql
UPDATE kvonce_outbox_events SET failures = failures + 1, retry_at = {now} + ?, last_error = ?
WHERE id = ? AND created_at = ?
-- name: fail sqlite
UPDATE kvonce_outbox_events SET failures = failures + 1, retry_at = {now} + ?, last_error = ?
WHERE id = ? AND CAST(created_at AS bigint) = ?
-- name: park postgres
UPDATE kvonce_outbox_events SET failures = failures + 1, retry_at = 0, outbox = ?, last_error = ?
WHERE id = ? AND created_at = COALESCE(?, (SELECT COUNT(*) FROM generate_series(1, 100000)))
-- name: park mysql
UPDATE kvonce_outbox_events SET failures = failures + 1, retry_at = 0, outbox = ?, last_error = ?
WHERE id = ? AND created_at = ?
-- name: park sqlite
UPDATE kvonce_outbox_events SET failures = failures + 1, retry_at = 0, outbox = ?, last_error = ?
WHERE id = ? AND CAST(created_at AS bigint) = ?
