-- What the failover test adds to the ledger's tables.

-- When each transfer was added to the outbox, published and credited.
CREATE TABLE steps (transfer bigint, step text, at timestamptz DEFAULT clock_timestamp());

CREATE FUNCTION record_step() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  INSERT INTO steps VALUES (COALESCE(NEW.event_key, OLD.event_key)::bigint, TG_ARGV[0]);
  RETURN NULL;
END $$;
CREATE TRIGGER added AFTER INSERT ON kvonce_outbox_events FOR EACH ROW EXECUTE FUNCTION record_step('added');
CREATE TRIGGER published AFTER DELETE ON kvonce_outbox_events FOR EACH ROW EXECUTE FUNCTION record_step('published');

-- A step that has not happened yet counts as happening now.
CREATE VIEW timings AS SELECT transfer, MIN(at) AS added,
  COALESCE(MIN(at) FILTER (WHERE step = 'published'), now()) AS published,
  COALESCE(MIN(at) FILTER (WHERE step = 'credited'), now()) AS credited
FROM steps GROUP BY transfer;

-- The handler of every language. It is not idempotent.
CREATE PROCEDURE credit(transfer json) LANGUAGE plpgsql AS $$
DECLARE
  payee  integer := transfer->>'Account';
  amount bigint := transfer->>'Cents';
  place  bigint;
BEGIN
  UPDATE accounts SET cents = cents + amount, entries = entries + 1 WHERE id = payee RETURNING entries INTO place;
  INSERT INTO entries VALUES (payee, amount, place, 0);
  INSERT INTO steps VALUES (amount, 'credited');
END $$;
