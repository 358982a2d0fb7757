-- Schedules, see Repeat. When next has come, a relay adds a message to the outbox and advances next,
-- in one transaction.
CREATE TABLE IF NOT EXISTS ladder.recurring (
    destination text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    cron text NOT NULL,
    zone text NOT NULL,
    skip_late interval NOT NULL,
    paused boolean NOT NULL DEFAULT false,
    next timestamptz NOT NULL,
    content_type text NOT NULL,
    headers jsonb NOT NULL,
    body bytea NOT NULL,
    PRIMARY KEY (destination, key)
) WITH (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 5000, vacuum_truncate = off);
-- CREATE INDEX IF NOT EXISTS would lock the table even if the index exists.
DO $$ BEGIN IF to_regclass('ladder.recurring_next') IS NULL THEN CREATE INDEX recurring_next ON ladder.recurring (paused, next); END IF; END $$;
