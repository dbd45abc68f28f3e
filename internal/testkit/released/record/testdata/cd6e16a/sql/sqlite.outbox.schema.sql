-- The kvonce SQL outbox for SQLite, schema version 1. Times are Unix times in milliseconds.

CREATE TABLE IF NOT EXISTS kvonce_outbox_events (
  id         INTEGER PRIMARY KEY AUTOINCREMENT,
  outbox     TEXT NOT NULL,
  event_key  TEXT NOT NULL,
  topic      TEXT NOT NULL,
  order_key  TEXT,
  headers    TEXT NOT NULL,
  body       BLOB NOT NULL,
  created_at INTEGER NOT NULL,
  failures   INTEGER NOT NULL DEFAULT 0,
  retry_at   INTEGER NOT NULL DEFAULT 0,
  last_error TEXT
);
CREATE INDEX IF NOT EXISTS kvonce_outbox_events_queue ON kvonce_outbox_events (outbox, retry_at, id, order_key);
CREATE INDEX IF NOT EXISTS kvonce_outbox_events_blocked ON kvonce_outbox_events (order_key, id) WHERE retry_at <> 0;
CREATE INDEX IF NOT EXISTS kvonce_outbox_events_lap ON kvonce_outbox_events (outbox, order_key, id) WHERE retry_at = 0;

CREATE TABLE IF NOT EXISTS kvonce_outbox_relays (
  outbox     TEXT PRIMARY KEY,
  owner      TEXT NOT NULL DEFAULT '',
  failing    INTEGER NOT NULL DEFAULT 0,
  renewed_at INTEGER NOT NULL DEFAULT 0
);

CREATE TABLE IF NOT EXISTS kvonce_outbox_schema (version INTEGER PRIMARY KEY);
INSERT INTO kvonce_outbox_schema (version) VALUES (1) ON CONFLICT DO NOTHING;
