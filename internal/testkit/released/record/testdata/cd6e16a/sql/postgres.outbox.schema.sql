-- The kvonce SQL outbox for PostgreSQL, schema version 1. Times are Unix times in milliseconds.

CREATE TABLE IF NOT EXISTS kvonce_outbox_events (
  id         bigint GENERATED ALWAYS AS IDENTITY (CACHE 1) PRIMARY KEY,
  outbox     text COLLATE "C" NOT NULL,
  event_key  text COLLATE "C" NOT NULL,
  topic      text NOT NULL,
  order_key  text COLLATE "C",
  headers    text NOT NULL,
  body       bytea NOT NULL,
  created_at bigint NOT NULL,
  failures   bigint NOT NULL DEFAULT 0,
  retry_at   bigint NOT NULL DEFAULT 0,
  last_error text
);
-- The condition keeps a planner with outdated statistics from scanning this index to find an ID.
CREATE INDEX IF NOT EXISTS kvonce_outbox_events_queue ON kvonce_outbox_events (outbox, retry_at, id)
  WHERE outbox IS NOT NULL;
CREATE INDEX IF NOT EXISTS kvonce_outbox_events_blocked ON kvonce_outbox_events (order_key, id) WHERE retry_at <> 0;
CREATE INDEX IF NOT EXISTS kvonce_outbox_events_lap ON kvonce_outbox_events (outbox, order_key, id) WHERE retry_at = 0;

CREATE TABLE IF NOT EXISTS kvonce_outbox_relays (
  outbox     text COLLATE "C" PRIMARY KEY,
  owner      text NOT NULL DEFAULT '',
  failing    integer NOT NULL DEFAULT 0,
  renewed_at bigint NOT NULL DEFAULT 0
);

CREATE TABLE IF NOT EXISTS kvonce_outbox_schema (version integer PRIMARY KEY);
INSERT INTO kvonce_outbox_schema (version) VALUES (1) ON CONFLICT DO NOTHING;
