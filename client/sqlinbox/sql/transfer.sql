-- The statements of Go's imports and exports, in the format of statements.sql. {rows} stands for
-- several rows of placeholders.

-- name: read_clock
SELECT {now}

-- name: find_messages
SELECT id, state, fingerprint, token FROM kvonce_inbox_messages WHERE id IN ({rows})
-- name: find_entities
SELECT entity, last_sequence FROM kvonce_inbox_entities WHERE id IN ({rows})

-- name: find_unsettled
SELECT message_key FROM kvonce_inbox_messages WHERE expires_at IS NULL AND consumer = ? AND state IN ('dead', 'released')

-- An existing row may have expired while no worker ran its cleanup, so its retention restarts too.
-- name: add_messages postgres sqlite
INSERT INTO kvonce_inbox_messages AS m (id, consumer, message_key, fingerprint, state, token, result, expires_at)
VALUES {rows} ON CONFLICT (id) DO UPDATE SET expires_at = CASE WHEN m.state IN ('done', 'stale') AND m.expires_at < excluded.expires_at
  THEN excluded.expires_at ELSE m.expires_at END
-- name: add_messages mysql
INSERT INTO kvonce_inbox_messages (id, consumer, message_key, fingerprint, state, token, result, expires_at)
VALUES {rows} ON DUPLICATE KEY UPDATE expires_at = IF(state IN ('done', 'stale') AND expires_at < VALUES(expires_at),
  VALUES(expires_at), expires_at)

-- name: add_failures postgres sqlite
INSERT INTO kvonce_inbox_failures (id, consumer, message_key, failures, lost, crashes, last_error, expires_at)
VALUES {rows} ON CONFLICT (id) DO NOTHING
-- name: add_failures mysql
INSERT INTO kvonce_inbox_failures (id, consumer, message_key, failures, lost, crashes, last_error, expires_at)
VALUES {rows} ON DUPLICATE KEY UPDATE failures = failures

-- This is "advance" for several rows.
-- name: raise_entities postgres sqlite
INSERT INTO kvonce_inbox_entities AS e (id, consumer, entity, last_sequence, token, expires_at)
VALUES {rows} ON CONFLICT (id) DO UPDATE SET
  token = CASE WHEN e.last_sequence < excluded.last_sequence THEN excluded.token ELSE e.token END,
  last_sequence = CASE WHEN e.last_sequence < excluded.last_sequence THEN excluded.last_sequence ELSE e.last_sequence END,
  expires_at = CASE WHEN e.expires_at < excluded.expires_at THEN excluded.expires_at ELSE e.expires_at END
-- name: raise_entities mysql
INSERT INTO kvonce_inbox_entities (id, consumer, entity, last_sequence, token, expires_at)
VALUES {rows} ON DUPLICATE KEY UPDATE
  token = IF(last_sequence < VALUES(last_sequence), VALUES(token), token),
  last_sequence = GREATEST(last_sequence, VALUES(last_sequence)),
  expires_at = GREATEST(expires_at, VALUES(expires_at))

-- This counts the rows of each kind, and finds their latest expiry. It ignores that of pinned entities.
-- name: summarize
SELECT state, COUNT(*), COALESCE(MAX(expires_at), 0) FROM kvonce_inbox_messages WHERE consumer = ? GROUP BY state
UNION ALL
SELECT 'failing', COUNT(*), COALESCE(MAX(expires_at), 0) FROM kvonce_inbox_failures
WHERE consumer = ? AND length(message_key) > 0
UNION ALL
SELECT 'entity', COUNT(*), COALESCE(MAX(CASE WHEN expires_at < ? THEN expires_at END), 0)
FROM kvonce_inbox_entities WHERE consumer = ?

-- name: find_writers postgres
SELECT COALESCE(string_agg(virtualtransaction, ' '), '') FROM pg_locks
WHERE relation = to_regclass('kvonce_inbox_messages') AND mode = 'RowExclusiveLock'
  AND database = (SELECT oid FROM pg_database WHERE datname = current_database())

-- name: export_tokens
SELECT token, message_key FROM kvonce_inbox_messages WHERE consumer = ? AND state NOT IN ('done', 'stale', 'discarded')
-- name: export_entities
SELECT entity, last_sequence, token, expires_at FROM kvonce_inbox_entities WHERE consumer = ?
-- name: export_messages
SELECT m.message_key, state, fingerprint, result, COALESCE(failures, 0), COALESCE(lost, 0), COALESCE(crashes, 0), last_error
FROM kvonce_inbox_messages m LEFT JOIN kvonce_inbox_failures f ON f.id = m.id AND state IN ('pending', 'released')
WHERE m.consumer = ?
-- name: export_dead_letters
SELECT message_key, state, fingerprint, result FROM kvonce_inbox_messages
WHERE consumer = ? AND state IN ('dead', 'released')
