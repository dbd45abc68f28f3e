-- The kvonce SQL inbox for PostgreSQL, schema version 1. Times are Unix times in milliseconds.

CREATE TABLE IF NOT EXISTS kvonce_inbox_messages (
  id          bytea PRIMARY KEY,
  consumer    bytea NOT NULL,
  message_key bytea NOT NULL,
  fingerprint bytea NOT NULL,
  state       text NOT NULL,
  token       bytea NOT NULL,
  result      bytea,
  expires_at  bigint
);
CREATE INDEX IF NOT EXISTS kvonce_inbox_messages_expiry ON kvonce_inbox_messages (expires_at);

CREATE TABLE IF NOT EXISTS kvonce_inbox_entities (
  id            bytea PRIMARY KEY,
  consumer      bytea NOT NULL,
  entity        bytea NOT NULL,
  last_sequence text COLLATE "C" NOT NULL,
  token         bytea NOT NULL,
  expires_at    bigint NOT NULL
);
CREATE INDEX IF NOT EXISTS kvonce_inbox_entities_expiry ON kvonce_inbox_entities (expires_at);

CREATE TABLE IF NOT EXISTS kvonce_inbox_failures (
  id          bytea PRIMARY KEY,
  consumer    bytea NOT NULL,
  message_key bytea NOT NULL,
  failures    bigint NOT NULL DEFAULT 0,
  lost        bigint NOT NULL DEFAULT 0,
  crashes     bigint NOT NULL DEFAULT 0,
  running     bytea,
  alone       boolean NOT NULL DEFAULT FALSE,
  last_error  bytea,
  expires_at  bigint NOT NULL
);
CREATE INDEX IF NOT EXISTS kvonce_inbox_failures_expiry ON kvonce_inbox_failures (expires_at);

CREATE TABLE IF NOT EXISTS kvonce_inbox_schema (version integer PRIMARY KEY);
INSERT INTO kvonce_inbox_schema (version) VALUES (1) ON CONFLICT DO NOTHING;
