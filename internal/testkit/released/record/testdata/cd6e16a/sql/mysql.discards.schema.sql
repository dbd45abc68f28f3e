-- The kvonce SQL inbox for MySQL and MariaDB, schema version 1. Times are Unix times in milliseconds.

CREATE TABLE IF NOT EXISTS kvonce_inbox_messages (
  id          BINARY(32) PRIMARY KEY,
  consumer    VARBINARY(1024) NOT NULL,
  message_key VARBINARY(4096) NOT NULL,
  fingerprint VARBINARY(64) NOT NULL,
  state       VARCHAR(16) CHARACTER SET ascii NOT NULL,
  token       BINARY(16) NOT NULL,
  result      MEDIUMBLOB,
  expires_at  BIGINT,
  INDEX expiry (expires_at)
) ENGINE = InnoDB;

CREATE TABLE IF NOT EXISTS kvonce_inbox_entities (
  id            BINARY(32) PRIMARY KEY,
  consumer      VARBINARY(1024) NOT NULL,
  entity        VARBINARY(4096) NOT NULL,
  last_sequence CHAR(20) CHARACTER SET ascii NOT NULL,
  token         BINARY(16) NOT NULL,
  expires_at    BIGINT NOT NULL,
  INDEX expiry (expires_at)
) ENGINE = InnoDB;

CREATE TABLE IF NOT EXISTS kvonce_inbox_failures (
  id          BINARY(32) PRIMARY KEY,
  consumer    VARBINARY(1024) NOT NULL,
  message_key VARBINARY(4096) NOT NULL,
  failures    BIGINT NOT NULL DEFAULT 0,
  lost        BIGINT NOT NULL DEFAULT 0,
  crashes     BIGINT NOT NULL DEFAULT 0,
  running     BINARY(16),
  alone       BOOLEAN NOT NULL DEFAULT FALSE,
  last_error  VARBINARY(1024),
  expires_at  BIGINT NOT NULL,
  INDEX expiry (expires_at)
) ENGINE = InnoDB;

CREATE TABLE IF NOT EXISTS kvonce_inbox_schema (version INTEGER PRIMARY KEY) ENGINE = InnoDB;
INSERT INTO kvonce_inbox_schema (version) VALUES (1) ON DUPLICATE KEY UPDATE version = version;
