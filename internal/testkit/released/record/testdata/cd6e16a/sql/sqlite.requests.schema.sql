-- The kvonce SQL inbox for SQLite, schema version 1. Times are Unix times in milliseconds.

CREATE TABLE IF NOT EXISTS kvonce_inbox_messages (
  id          BLOB NOT NULL PRIMARY KEY,
  consumer    BLOB NOT NULL,
  message_key BLOB NOT NULL,
  fingerprint BLOB NOT NULL,
  state       TEXT NOT NULL,
  token       BLOB NOT NULL,
  result      BLOB,
  expires_at  INTEGER
);
CREATE INDEX IF NOT EXISTS kvonce_inbox_messages_expiry ON kvonce_inbox_messages (expires_at);

CREATE TABLE IF NOT EXISTS kvonce_inbox_entities (
  id            BLOB NOT NULL PRIMARY KEY,
  consumer      BLOB NOT NULL,
  entity        BLOB NOT NULL,
  last_sequence TEXT NOT NULL,
  token         BLOB NOT NULL,
  expires_at    INTEGER NOT NULL
);
CREATE INDEX IF NOT EXISTS kvonce_inbox_entities_expiry ON kvonce_inbox_entities (expires_at);

CREATE TABLE IF NOT EXISTS kvonce_inbox_failures (
  id          BLOB NOT NULL PRIMARY KEY,
  consumer    BLOB NOT NULL,
  message_key BLOB NOT NULL,
  failures    INTEGER NOT NULL DEFAULT 0,
  lost        INTEGER NOT NULL DEFAULT 0,
  crashes     INTEGER NOT NULL DEFAULT 0,
  running     BLOB,
  alone       INTEGER NOT NULL DEFAULT 0,
  last_error  BLOB,
  expires_at  INTEGER NOT NULL
);
CREATE INDEX IF NOT EXISTS kvonce_inbox_failures_expiry ON kvonce_inbox_failures (expires_at);

CREATE TABLE IF NOT EXISTS kvonce_inbox_schema (version INTEGER PRIMARY KEY);
INSERT INTO kvonce_inbox_schema (version) VALUES (1) ON CONFLICT DO NOTHING;
