-- What relays know of the schedules that have the prefix of their jobs, see RelayConfig.Jobs.
-- misses counts the checks since a relay has last found the schedule in its list. The last three
-- columns copy the schedule's state, so that a deleted job can return with it.
CREATE TABLE IF NOT EXISTS ladder.recurring_jobs (
    destination text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    misses int NOT NULL,
    counted_at timestamptz NOT NULL,
    paused boolean,
    next timestamptz,
    span_from timestamptz,
    PRIMARY KEY (key, destination)
);
