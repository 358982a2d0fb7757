CREATE SCHEMA IF NOT EXISTS ladder;

-- Waiting timers. In byte order, the keys with a common prefix are a range of the index.
CREATE TABLE IF NOT EXISTS ladder.timers (
    destination text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    due timestamptz NOT NULL,
    message_id uuid NOT NULL,
    content_type text NOT NULL,
    headers jsonb NOT NULL,
    body bytea NOT NULL,
    PRIMARY KEY (destination, key)
);
CREATE INDEX IF NOT EXISTS timers_due ON ladder.timers (due);

-- Timers that are due. A relay moves them here before it publishes them, and deletes them after the
-- broker has confirmed them. After retry_at any relay may publish them again.
CREATE TABLE IF NOT EXISTS ladder.outbox (
    LIKE ladder.timers,
    retry_at timestamptz NOT NULL,
    attempts int NOT NULL DEFAULT 1,
    error text,
    PRIMARY KEY (destination, key, message_id)
);
CREATE INDEX IF NOT EXISTS outbox_retry ON ladder.outbox (retry_at);

-- Handled messages, see FirstTime.
CREATE TABLE IF NOT EXISTS ladder.handled (
    queue text COLLATE "C" NOT NULL,
    message_id text COLLATE "C" NOT NULL,
    seen timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (queue, message_id)
);
CREATE INDEX IF NOT EXISTS handled_seen ON ladder.handled (seen);

-- Rows are short-lived: vacuum often, and never lock the tables to truncate their files.
ALTER TABLE ladder.timers SET (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 5000, vacuum_truncate = off);
ALTER TABLE ladder.outbox SET (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000, autovacuum_vacuum_cost_delay = 0, vacuum_truncate = off);
