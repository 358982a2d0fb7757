-- A changed schedule remembers where its last span has ended: span_from, while next equals span_for.
-- ALTER TABLE would lock the table even if the columns exist.
DO $$ BEGIN IF to_regclass('ladder.timers_version_3') IS NULL THEN ALTER TABLE ladder.recurring ADD IF NOT EXISTS span_from timestamptz, ADD IF NOT EXISTS span_for timestamptz; END IF; END $$;
