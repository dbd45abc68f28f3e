-- The statements of Go's RunBatch on Citus, which replace those of batch.sql.

-- This inserts nothing. Like "claim", it causes a two-phase commit, even if all keys are in one shard.
-- name: begin_batch_citus postgres
INSERT INTO kvonce_inbox_messages (id) SELECT '' WHERE FALSE ON CONFLICT DO NOTHING

-- For a SELECT from arrays, Citus would open a connection to each shard. For VALUES, it uses one for each
-- node, and locks the rows in the order of the shards. {rows} repeats the statement that ends in "_row".
-- name: claim_batch_citus postgres
INSERT INTO kvonce_inbox_messages AS m (consumer, expires_at, state, id, token, message_key, fingerprint)
VALUES {rows}
ON CONFLICT (id) DO UPDATE SET token = m.token
RETURNING id, token, state, fingerprint
-- name: claim_batch_row postgres
($1, {now} + $2, 'pending', $%d, $%d, $%d, $%d)

-- name: advance_batch_citus postgres
INSERT INTO kvonce_inbox_entities AS e (consumer, expires_at, id, token, entity, last_sequence)
VALUES {rows}
ON CONFLICT (id) DO UPDATE SET
  token = CASE WHEN e.last_sequence < excluded.last_sequence THEN excluded.token ELSE e.token END,
  last_sequence = CASE WHEN e.last_sequence < excluded.last_sequence THEN excluded.last_sequence ELSE e.last_sequence END,
  expires_at = CASE WHEN e.expires_at < excluded.expires_at THEN excluded.expires_at ELSE e.expires_at END
RETURNING id, token, last_sequence
-- name: advance_batch_row postgres
($1, {now} + $2, $%d, $%d, $%d, encode($%d, 'escape'))

-- Citus cannot distribute a LATERAL query. ANY limits this update to the shards that have the rows.
-- name: finish_batch_citus postgres
UPDATE kvonce_inbox_messages AS m SET state = encode(b.state, 'escape'), result = b.result
FROM unnest(CAST(? AS bytea[]), CAST(? AS bytea[]), CAST(? AS bytea[]), CAST(? AS bytea[])) AS b (id, token, state, result)
WHERE m.id = ANY (CAST($1 AS bytea[])) AND m.id = b.id AND m.token = b.token AND m.state = 'pending'
