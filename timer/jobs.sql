-- What relays know of the schedules that have the prefix of their jobs, see RelayConfig.Jobs.
-- misses counts the checks since a relay has last found the schedule in its list. The columns from
-- deleted_at on have the last state of a deleted schedule, so that a job can return with it.
CREATE TABLE IF NOT EXISTS ladder.recurring_jobs (
    destination text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    misses int NOT NULL,
    counted_at timestamptz NOT NULL,
    deleted_at timestamptz,
    paused boolean,
    next timestamptz,
    span_from timestamptz,
    span_for timestamptz,
    PRIMARY KEY (key, destination)
);

-- Only a trigger sees that state, whoever deletes the schedule. The function looks its schema up,
-- because that can be renamed. It does nothing for a user who may not change the table.
CREATE OR REPLACE FUNCTION ladder.remember_deleted_jobs() RETURNS trigger LANGUAGE plpgsql AS $function$
DECLARE jobs regclass := to_regclass(format('%I.recurring_jobs', TG_TABLE_SCHEMA)); BEGIN
    IF EXISTS (SELECT FROM deleted) AND has_table_privilege(jobs, 'SELECT') AND has_table_privilege(jobs, 'UPDATE') THEN
        EXECUTE format('UPDATE %1$s AS j
            SET (deleted_at, paused, next, span_from, span_for) = (clock_timestamp(), d.paused, d.next, d.span_from, d.span_for)
            FROM (SELECT key, destination, deleted.paused, deleted.next, deleted.span_from, deleted.span_for
                FROM deleted JOIN %1$s AS locked USING (key, destination) ORDER BY key, destination FOR UPDATE OF locked) AS d
            WHERE j.key = d.key AND j.destination = d.destination', jobs); END IF; RETURN NULL; END $function$;
-- CREATE TRIGGER has no IF NOT EXISTS, and would lock the table even if the trigger exists.
DO $$ BEGIN IF to_regclass('ladder.timers_version_4') IS NULL THEN
    CREATE TRIGGER remember_deleted_jobs AFTER DELETE ON ladder.recurring REFERENCING OLD TABLE AS deleted
    EXECUTE FUNCTION ladder.remember_deleted_jobs(); END IF; EXCEPTION WHEN duplicate_object THEN NULL; END $$;
