-- The kvonce SQL outbox for MySQL and MariaDB, schema version 1. Times are Unix times in milliseconds.

CREATE TABLE IF NOT EXISTS kvonce_outbox_events (
  id          BIGINT AUTO_INCREMENT PRIMARY KEY,
  outbox      VARBINARY(255) NOT NULL,
  event_key   VARBINARY(255) NOT NULL,
  topic       VARBINARY(255) NOT NULL,
  order_key   VARBINARY(255),
  headers     MEDIUMBLOB NOT NULL,
  body        MEDIUMBLOB NOT NULL,
  created_at  BIGINT NOT NULL,
  failures    BIGINT NOT NULL DEFAULT 0,
  retry_at    BIGINT NOT NULL DEFAULT 0,
  last_error  BLOB,
  blocked_key VARBINARY(255) AS (IF(retry_at = 0, NULL, order_key)) STORED,
  INDEX queue (outbox, retry_at, id, order_key),
  INDEX blocked (blocked_key, outbox),
  INDEX lap (outbox, retry_at, order_key, id)
) ENGINE = InnoDB;

CREATE TABLE IF NOT EXISTS kvonce_outbox_relays (
  outbox     VARBINARY(255) PRIMARY KEY,
  owner      VARBINARY(512) NOT NULL DEFAULT '',
  failing    INTEGER NOT NULL DEFAULT 0,
  renewed_at BIGINT NOT NULL DEFAULT 0
) ENGINE = InnoDB;

CREATE TABLE IF NOT EXISTS kvonce_outbox_schema (version INTEGER PRIMARY KEY) ENGINE = InnoDB;
INSERT IGNORE INTO kvonce_outbox_schema (version) VALUES (1);
