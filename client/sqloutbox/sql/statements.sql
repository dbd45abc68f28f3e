-- The statements that the clients in all languages share, in the format of the inbox's
-- statements.sql. The relay's statements are in relay.sql.

-- name: now postgres
CAST(extract(epoch FROM statement_timestamp()) * 1000 AS bigint)
-- name: now mysql
(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(3)) DIV 1000)
-- name: now sqlite
CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)

-- name: add
INSERT INTO kvonce_outbox_events (outbox, event_key, topic, order_key, headers, body, created_at)
VALUES (?, ?, ?, ?, ?, ?, {now})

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

-- name: has_citus postgres
SELECT COUNT(to_regclass('pg_catalog.pg_dist_partition'))
-- This needs Citus. It returns 1 on a worker node, unless the cluster's nodes share the table.
-- name: local_to_worker postgres
SELECT COUNT(*) FROM pg_dist_local_group WHERE groupid <> 0 AND NOT EXISTS (
  SELECT FROM pg_dist_partition WHERE logicalrelid = to_regclass('kvonce_outbox_events'))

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
SELECT COUNT(to_regclass('kvonce_outbox_schema'))
-- name: check_found mysql
SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'kvonce_outbox_schema'

-- This lists up to 3 schemas that have the tables, or returns '' if the current schema has them too.
-- It can be slow with thousands of schemas, so run it only when a table is missing.
-- name: found_elsewhere postgres
SELECT COALESCE(string_agg(quote_ident(nspname), ', '), '') FROM (
  SELECT nspname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relname = 'kvonce_outbox_schema' AND relkind = 'r' AND has_schema_privilege(n.oid, 'USAGE')
    AND NOT EXISTS (SELECT FROM pg_tables WHERE schemaname = current_schema() AND tablename = 'kvonce_outbox_schema')
  ORDER BY nspname LIMIT 3) AS found
-- name: found_elsewhere mysql
SELECT COALESCE(GROUP_CONCAT(name ORDER BY name SEPARATOR ', '), '') FROM (
  SELECT table_schema AS name FROM information_schema.tables WHERE table_name = 'kvonce_outbox_schema' AND NOT EXISTS (
    SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'kvonce_outbox_schema')
  ORDER BY table_schema LIMIT 3) AS found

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
