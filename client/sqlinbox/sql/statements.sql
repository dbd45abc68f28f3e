-- The statements that the Go, Python and TypeScript clients share.
--
-- A line "-- name: NAME [DIALECT...]" starts a statement, for all dialects if it names none. Other
-- lines that start with "--" are comments. A client replaces {now} with the statement "now",
-- {table} with a table's name, "kvonce_inbox" with its table prefix, and each question mark with
-- its driver's placeholder.
--
-- With the schema option, a client also qualifies each table's name and {table}, except after "= '"
-- or a dot. It then replaces "current_schema()", and "DATABASE()" after "= ", with the schema's name.

-- name: now postgres
CAST(extract(epoch FROM statement_timestamp()) * 1000 AS bigint)
-- name: now mysql
(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(3)) DIV 1000)
-- name: now sqlite
CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)

-- The update changes nothing. It locks an existing row, so cleanup cannot remove it before it is read.
--
-- SELECT makes Citus use two-phase commit. With VALUES, a worker node would commit the key before the
-- coordinator commits the handler's changes to its own tables, and a crash in between would lose those.
-- name: claim postgres
INSERT INTO kvonce_inbox_messages AS m (id, consumer, message_key, fingerprint, state, token, expires_at)
SELECT ?, ?, ?, ?, 'pending', ?, {now} + ?
ON CONFLICT (id) DO UPDATE SET token = m.token
RETURNING token, state, fingerprint, result
-- name: claim sqlite
INSERT INTO kvonce_inbox_messages AS m (id, consumer, message_key, fingerprint, state, token, expires_at)
VALUES (?, ?, ?, ?, 'pending', ?, {now} + ?)
ON CONFLICT (id) DO UPDATE SET token = m.token
RETURNING token, state, fingerprint, result
-- name: claim mysql
INSERT INTO kvonce_inbox_messages (id, consumer, message_key, fingerprint, state, token, expires_at)
VALUES (?, ?, ?, ?, 'pending', ?, {now} + ?)
ON DUPLICATE KEY UPDATE token = token
-- name: claim_read mysql
SELECT token, state, fingerprint, result, DATABASE() FROM kvonce_inbox_messages WHERE id = ? FOR UPDATE

-- A commit waits for replication only if it is in the binary log, and the claim of a duplicate
-- changes nothing there. This gives a row that is done or stale a new token, which nothing reads.
-- Any other row needs its token back, from a second call.
-- name: confirm mysql
UPDATE kvonce_inbox_messages SET token = ? WHERE id = ?

-- The fingerprint changes if a corrected message replaces a discarded one.
-- name: reclaim
UPDATE kvonce_inbox_messages SET state = 'pending', fingerprint = ?, token = ?, result = NULL, expires_at = {now} + ?
WHERE id = ?
-- name: reclaim_entity
UPDATE kvonce_inbox_entities SET token = ? WHERE id = ? AND token = ?

-- Sequences have 20 decimal digits, so they compare as text. The token shows who advanced the entity.
-- name: advance postgres sqlite
INSERT INTO kvonce_inbox_entities AS e (id, consumer, entity, last_sequence, token, expires_at)
VALUES (?, ?, ?, ?, ?, {now} + ?)
ON CONFLICT (id) DO UPDATE SET
  token = CASE WHEN e.last_sequence < excluded.last_sequence THEN excluded.token ELSE e.token END,
  last_sequence = CASE WHEN e.last_sequence < excluded.last_sequence THEN excluded.last_sequence ELSE e.last_sequence END,
  expires_at = CASE WHEN e.expires_at < excluded.expires_at THEN excluded.expires_at ELSE e.expires_at END
RETURNING token, last_sequence
-- name: advance mysql
INSERT INTO kvonce_inbox_entities (id, consumer, entity, last_sequence, token, expires_at)
VALUES (?, ?, ?, ?, ?, {now} + ?)
ON DUPLICATE KEY UPDATE
  token = IF(last_sequence < VALUES(last_sequence), VALUES(token), token),
  last_sequence = GREATEST(last_sequence, VALUES(last_sequence)),
  expires_at = GREATEST(expires_at, VALUES(expires_at))
-- name: advance_read mysql
SELECT token, last_sequence FROM kvonce_inbox_entities WHERE id = ? FOR UPDATE

-- name: finish
UPDATE kvonce_inbox_messages SET state = ?, result = ? WHERE id = ? AND token = ? AND state = 'pending'

-- {rows} repeats import_keys_row for distinct keys, in the order of their IDs so that two imports cannot
-- deadlock. The update restarts the retention of a finished row, and the token shows which rows are new.
-- name: import_keys postgres sqlite
INSERT INTO kvonce_inbox_messages AS m (id, consumer, message_key, fingerprint, state, token, result, expires_at)
VALUES {rows}
ON CONFLICT (id) DO UPDATE SET expires_at = CASE WHEN m.state IN ('done', 'stale') AND m.expires_at < excluded.expires_at
  THEN excluded.expires_at ELSE m.expires_at END
RETURNING id, token, state
-- name: import_keys mysql
INSERT INTO kvonce_inbox_messages (id, consumer, message_key, fingerprint, state, token, result, expires_at)
VALUES {rows}
ON DUPLICATE KEY UPDATE expires_at = IF(state IN ('done', 'stale') AND expires_at < VALUES(expires_at),
  VALUES(expires_at), expires_at)
-- The insert has locked these rows. FOR UPDATE could scan a small table, and wait for unrelated ones.
-- name: import_keys_read mysql
SELECT id, token, state FROM kvonce_inbox_messages WHERE id IN ({ids})

-- The empty fingerprint matches every message. The parameters are the row ID, the consumer, the
-- key, the batch's token, the result and the retention.
-- name: import_keys_row postgres
(?, ?, ?, '', 'done', ?, ?, {now} + ?)
-- name: import_keys_row mysql sqlite
(?, ?, ?, X'', 'done', ?, ?, {now} + ?)

-- A row stores its expiry, but not the retention that it was written with. So that stored rows follow a
-- raise, each cleanup records its consumer's retention, which a client puts in place of {retention}.
-- A consumer without such a record has had the default, 14 days. An inbox that was given no retention
-- and handles no messages records nothing, because it may be only a cleanup job.
--
-- The record is the consumer's row for the empty key in the failures table. It has the retention in
-- "failures", the time of the last raise in "crashes", and what the older rows lack in "lost".
-- A cleanup first runs add_retention, set_retention and find_raises.
-- name: add_retention postgres
INSERT INTO kvonce_inbox_failures (id, consumer, message_key, failures, expires_at)
SELECT ?, ?, '', 1209600000, {now} + 1209600000 WHERE {retention} <> 1209600000 ON CONFLICT (id) DO NOTHING
-- name: add_retention mysql
INSERT INTO kvonce_inbox_failures (id, consumer, message_key, failures, expires_at)
SELECT ?, ?, X'', 1209600000, {now} + 1209600000 FROM DUAL WHERE {retention} <> 1209600000
ON DUPLICATE KEY UPDATE failures = failures
-- name: add_retention sqlite
INSERT INTO kvonce_inbox_failures (id, consumer, message_key, failures, expires_at)
SELECT ?, ?, X'', 1209600000, {now} + 1209600000 WHERE {retention} <> 1209600000 ON CONFLICT (id) DO NOTHING

-- A raise ends when the entities from before it have expired. MySQL assigns from left to right, so each
-- column is set only after its old value has been read.
-- name: set_retention
UPDATE kvonce_inbox_failures SET
  lost = CASE WHEN lost > 0 AND crashes + 2 * failures > {now} THEN lost ELSE 0 END + {retention} - failures,
  crashes = CASE WHEN {retention} > failures THEN {now} ELSE crashes END,
  failures = {retention},
  expires_at = {now} + {retention} + {retention} + 1209600000
WHERE id = ?

-- name: find_raises
SELECT consumer, failures AS retention, crashes AS raised_at, lost AS extension
FROM kvonce_inbox_failures WHERE length(message_key) = 0 AND lost > 0

-- This runs before a batch is deleted, for the rows that expire within one retention of the raise. For
-- entities, both that period and the extension count twice. The token is the retention in 16 decimal
-- digits. It limits a row to one extension, even if two processes keep recording different retentions.
-- name: extend_expired
UPDATE {table} SET expires_at = expires_at + ?, token = ?
WHERE expires_at BETWEEN ? AND ? AND consumer = ? AND token <> ? {keep}

-- This counts the next batch of expired rows, and returns their last expiry, at which the following
-- batch starts. Deleted rows stay in the index while an older snapshot exists, so starting each batch
-- from the beginning would take quadratic time. With an upper bound in the inner query, the planner
-- could choose to sort all expired rows.
--
-- {keep} is "AND state <> 'pending'" for the messages table, and empty for the others.
-- name: find_expired
SELECT COUNT(*) AS found, COALESCE(MAX(expires_at), 0) AS last_expiry FROM (
  SELECT expires_at FROM {table} WHERE expires_at >= ? {keep} ORDER BY expires_at LIMIT 500
) AS oldest WHERE expires_at <= {now}

-- name: cleanup postgres
DELETE FROM {table} WHERE id = ANY (ARRAY(
  SELECT id FROM {table} WHERE expires_at BETWEEN ? AND ? {keep} ORDER BY expires_at LIMIT 500 FOR UPDATE SKIP LOCKED))
-- An alias would fail on a connection without a current database.
-- name: cleanup mysql
DELETE {table} FROM (
  SELECT id FROM {table} WHERE expires_at BETWEEN ? AND ? {keep} ORDER BY expires_at LIMIT 500 FOR UPDATE SKIP LOCKED
) AS expired STRAIGHT_JOIN {table} FORCE INDEX (PRIMARY) ON {table}.id = expired.id
-- name: cleanup sqlite
DELETE FROM {table} WHERE id IN (
  SELECT id FROM {table} WHERE expires_at BETWEEN ? AND ? {keep} ORDER BY expires_at LIMIT 500)

-- Citus cannot skip locked rows across shards. It waits for them, after limit_lock_waits, and must then
-- check them again. The addition keeps the planner on the primary key.
-- name: cleanup_citus postgres
DELETE FROM {table} WHERE id = ANY (ARRAY(
  SELECT id FROM {table} WHERE expires_at BETWEEN ? AND ? {keep} ORDER BY expires_at LIMIT 500)
) AND expires_at + 0 <= {now} {keep}
-- Citus passes SET LOCAL to its worker nodes, but not set_config. Its deadlock prevention would make
-- cleanup queue behind every batch, and the timeout ends a deadlock anyway.
-- name: limit_lock_waits postgres
DO 'BEGIN SET LOCAL citus.enable_deadlock_prevention = off;
  SET LOCAL citus.propagate_set_commands = local; SET LOCAL lock_timeout = 1000; END'

-- Run the check_ statements before the first attempt. Create the tables only if check_exists or
-- check_version finds something missing. On PostgreSQL, hold the lock
-- pg_advisory_xact_lock(7742362191276172133) meanwhile.
--
-- This statement fails on any other kind of database.
-- name: check_dialect postgres
SELECT current_setting('server_version')
-- name: check_dialect mysql
SELECT @@version
-- name: check_dialect sqlite
SELECT sqlite_version()

-- name: check_version
SELECT COALESCE(MAX(version), 0) FROM kvonce_inbox_schema

-- The next two checks return 0 if the table is not safe to use.
-- name: check_unique postgres
SELECT COUNT(*) FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[0]
WHERE i.indrelid = to_regclass('{table}') AND i.indisprimary AND i.indimmediate AND i.indnkeyatts = 1 AND a.attname = 'id'
-- name: check_unique mysql
SELECT COUNT(*) = 1 AND SUM(column_name = 'id' AND sub_part IS NULL) = 1 FROM information_schema.statistics
WHERE table_schema = DATABASE() AND table_name = '{table}' AND index_name = 'PRIMARY'
-- name: check_unique sqlite
SELECT COUNT(*) = 1 AND SUM(name = 'id') = 1 FROM pragma_table_info('{table}') WHERE pk > 0

-- name: check_engine postgres
SELECT COUNT(*) FROM pg_class WHERE oid = to_regclass('{table}') AND relpersistence = 'p'
-- name: check_engine mysql
SELECT COUNT(*) FROM information_schema.tables
WHERE table_schema = DATABASE() AND table_name = '{table}' AND engine = 'InnoDB'
-- name: check_engine sqlite
SELECT COUNT(*) FROM pragma_journal_mode, pragma_database_list
WHERE name = 'main' AND journal_mode <> 'off' AND (journal_mode <> 'memory' OR file = '')

-- name: has_citus postgres
SELECT COUNT(to_regclass('pg_catalog.pg_dist_partition'))
-- The next three statements need Citus.
-- name: is_distributed postgres
SELECT LEAST(COUNT(*), 1) FROM pg_dist_partition WHERE logicalrelid IN (
  to_regclass('kvonce_inbox_messages'), to_regclass('kvonce_inbox_entities'), to_regclass('kvonce_inbox_failures'))
-- This returns 1 on a coordinator that has distributed tables, unless a claim causes a two-phase commit.
-- name: local_to_coordinator postgres
SELECT COUNT(*) FROM pg_dist_local_group WHERE groupid = 0
  AND EXISTS (SELECT FROM pg_dist_placement WHERE groupid <> 0)
  AND NOT EXISTS (SELECT FROM pg_dist_partition WHERE logicalrelid = to_regclass('kvonce_inbox_messages'))
-- This returns 1 on a worker node, unless the cluster's nodes share the tables.
-- name: local_to_worker postgres
SELECT COUNT(*) FROM pg_dist_local_group WHERE groupid <> 0 AND (
  SELECT COUNT(*) FROM pg_dist_partition
  WHERE logicalrelid IN (to_regclass('kvonce_inbox_messages'), to_regclass('kvonce_inbox_entities'))) < 2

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

-- This returns 0 if the connection does not find the tables. Unlike a query of a missing table, it
-- does not abort a PostgreSQL transaction.
-- name: check_found postgres
SELECT COUNT(to_regclass('kvonce_inbox_schema'))
-- name: check_found mysql
SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'kvonce_inbox_schema'

-- This lists up to 3 schemas that have the tables, or returns '' if the current schema has them too.
-- It can be slow with thousands of schemas, so run it only when a table is missing.
-- name: found_elsewhere postgres
SELECT COALESCE(string_agg(quote_ident(nspname), ', '), '') FROM (
  SELECT nspname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relname = 'kvonce_inbox_schema' AND relkind = 'r' AND has_schema_privilege(n.oid, 'USAGE')
    AND NOT EXISTS (SELECT FROM pg_tables WHERE schemaname = current_schema() AND tablename = 'kvonce_inbox_schema')
  ORDER BY nspname LIMIT 3) AS found
-- name: found_elsewhere mysql
SELECT COALESCE(GROUP_CONCAT(name ORDER BY name SEPARATOR ', '), '') FROM (
  SELECT table_schema AS name FROM information_schema.tables WHERE table_name = 'kvonce_inbox_schema' AND NOT EXISTS (
    SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'kvonce_inbox_schema')
  ORDER BY table_schema LIMIT 3) AS found

-- This returns the quoted names of the other schemas that have the table.
-- name: other_schemas postgres
SELECT quote_ident(nspname) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relname = 'kvonce_inbox_messages' AND c.oid <> to_regclass('kvonce_inbox_messages') AND relkind IN ('r', 'p')
  AND relpersistence <> 't' AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
ORDER BY nspname
-- name: other_schemas mysql
SELECT CONCAT('`', REPLACE(table_schema, '`', '``'), '`') FROM information_schema.tables
WHERE table_name = 'kvonce_inbox_messages' AND (table_schema = DATABASE()) IS NOT TRUE ORDER BY table_schema

-- {schema} is a quoted name, and {hex_name} is the consumer in hexadecimal. With a parameter, some
-- drivers would look for placeholders in the schema's name. Rows that cleanup would delete do not count.
-- name: has_keys postgres
SELECT COUNT(*) FROM (
  SELECT 1 FROM {schema}.kvonce_inbox_messages
  WHERE consumer = decode('{hex_name}', 'hex') AND (expires_at > {now} OR state = 'pending') LIMIT 1) AS found
-- name: has_keys mysql
SELECT COUNT(*) FROM (
  SELECT 1 FROM {schema}.kvonce_inbox_messages
  WHERE consumer = X'{hex_name}' AND (expires_at > {now} OR state = 'pending') LIMIT 1) AS found
