-- The statements of docs/operations/sql-inbox.md for MySQL and MariaDB.
-- Run one at a time, after replacing the values that the page lists.

-- List the messages that wait for an operator.
SELECT HEX(id) AS id, CAST(consumer AS CHAR) AS consumer,
  CAST(message_key AS CHAR) AS message_key, state, CAST(result AS CHAR) AS reason
FROM kvonce_inbox_messages WHERE state IN ('dead', 'pending', 'released');

-- List the messages that are failing.
SELECT CAST(consumer AS CHAR) AS consumer, CAST(message_key AS CHAR) AS message_key,
  failures, CAST(last_error AS CHAR) AS last_error
FROM kvonce_inbox_failures f WHERE last_error IS NOT NULL
  AND NOT EXISTS (SELECT 1 FROM kvonce_inbox_messages m WHERE m.id = f.id AND state <> 'released');

-- List the stale keys since a failover or restore.
SELECT CAST(message_key AS CHAR) AS message_key FROM kvonce_inbox_messages
WHERE state = 'stale' AND consumer = 'CONSUMER' AND expires_at >= FAILOVER_MS + 1209600000;

-- Check for an imported key, which returns 1.
SELECT COUNT(*) FROM kvonce_inbox_messages WHERE length(fingerprint) = 0
  AND consumer = 'CONSUMER' AND message_key = 'MESSAGE_KEY';

-- Retry a rejected or discarded message (Retry).
UPDATE kvonce_inbox_messages SET state = 'released', expires_at = NULL
WHERE id = x'ROW_ID' AND state IN ('dead', 'discarded');

-- Retry all of a consumer's rejected messages (RetryAll).
UPDATE kvonce_inbox_messages SET state = 'released'
WHERE expires_at IS NULL AND state = 'dead' AND consumer = 'CONSUMER';

-- Free a key for a corrected message (Discard).
UPDATE kvonce_inbox_messages SET state = 'discarded',
  expires_at = UNIX_TIMESTAMP() * 1000 + 1209600000
WHERE id = x'ROW_ID' AND state IN ('dead', 'released');

-- Mark a rejected or readmitted message that you applied by hand.
UPDATE kvonce_inbox_messages SET state = 'done', result = 'RESULT',
  expires_at = UNIX_TIMESTAMP() * 1000 + 1209600000
WHERE id = x'ROW_ID' AND state IN ('dead', 'released');

-- Resolve an uncertain message as applied (ResolveApplied).
UPDATE kvonce_inbox_messages SET state = 'done', result = 'RESULT',
  expires_at = UNIX_TIMESTAMP() * 1000 + 1209600000
WHERE id = x'ROW_ID' AND state = 'pending';

-- Resolve an uncertain message as not applied (ResolveNotApplied).
UPDATE kvonce_inbox_messages SET state = 'released', expires_at = NULL
WHERE id = x'ROW_ID' AND state = 'pending';
