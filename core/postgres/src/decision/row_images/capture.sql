-- One changed row, or a marker that says something about a whole change. A change is one transaction.
CREATE TABLE IF NOT EXISTS writ.images (
    change bigint NOT NULL DEFAULT txid_current(),
    at timestamptz NOT NULL DEFAULT clock_timestamp(),
    -- The principal, the person that it acts for, the delegation and the session, separated by spaces.
    label text NOT NULL,
    relation oid,
    layout bigint,
    -- True if a trigger has written the row. A foreign key's action does not count as one.
    is_nested boolean,
    old_row text,
    new_row text,
    checksum bigint,
    marker text CHECK (marker IN ('truncated', 'uncovered', 'too large', 'erased', 'undo', 'check', 'last check')),
    undoes bigint[]
);
CREATE INDEX IF NOT EXISTS images_change ON writ.images (change);
CREATE INDEX IF NOT EXISTS images_undo ON writ.images (change) WHERE marker = 'undo';

-- The planner's statistics would keep copies of the values.
ALTER TABLE writ.images ALTER old_row SET STATISTICS 0, ALTER new_row SET STATISTICS 0, ALTER checksum SET STATISTICS 0;
-- The compressed size of an image would tell whether a value that the writer has chosen resembles a masked one.
ALTER TABLE writ.images ALTER old_row SET STORAGE EXTERNAL, ALTER new_row SET STORAGE EXTERNAL;

-- The first rows that a held statement changed in its dry run. The edge carries them across the rollback.
CREATE TABLE IF NOT EXISTS writ.samples (
    -- The digest of the statement. Equal statements share a sample, so that their sessions can share a request.
    statement text PRIMARY KEY,
    -- Reading the sample requires this ID, which its request has.
    id uuid NOT NULL DEFAULT gen_random_uuid(),
    at timestamptz NOT NULL DEFAULT now(),
    dry_run bigint NOT NULL,
    -- The tables and columns that the statement read. The sample tells something about them, so its reader needs them too.
    sources jsonb,
    images json
);
ALTER TABLE writ.samples ALTER images SET STATISTICS 0, ALTER images SET STORAGE EXTERNAL;

-- Deletes the samples that are older than a day or than the images, and all but the newest 200.
CREATE OR REPLACE FUNCTION writ.expire_samples() RETURNS void LANGUAGE sql
SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM writ.samples WHERE at < now() - least(interval '1 day', (SELECT retention FROM writ.settings()))
        OR statement IN (SELECT statement FROM writ.samples ORDER BY at DESC OFFSET 200)
$$;

-- Identifies a table's columns and their types. An image can be read only under the layout that it was written with.
-- A restored dump has other OIDs, so the layout includes that of the images.
CREATE OR REPLACE FUNCTION writ.layout(wanted oid) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT hashtextextended(string_agg(concat_ws(' ', attnum, atttypid, atttypmod), ',' ORDER BY attnum), 'writ.images'::regclass::oid::bigint)
        FROM pg_attribute WHERE attrelid = wanted AND attnum > 0 AND NOT attisdropped);
END $$;

CREATE OR REPLACE FUNCTION writ.checksum(old_row text, new_row text) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT hashtextextended(coalesce(old_row, '') || '>' || coalesce(new_row, ''), 0)
$$;

-- The fixed settings make the text of a row independent of the session.
CREATE OR REPLACE FUNCTION writ.capture() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET DateStyle = 'ISO, YMD' SET IntervalStyle = postgres SET TimeZone = UTC
SET extra_float_digits = 3 SET bytea_output = hex SET lc_monetary = 'C' AS $$
DECLARE
    images_max CONSTANT bigint := 250000;
    -- A reset returns the value that the edge has sent at login, whatever the session has set since.
    session_label text := set_config('writ.images', NULL, true);
    image_count bigint := coalesce(nullif(current_setting('writ.image_count', true), ''), '0')::bigint + 1;
    old_text text;
    new_text text;
BEGIN
    IF TG_OP = 'TRUNCATE' THEN
        INSERT INTO writ.images (label, relation, marker) VALUES (session_label, TG_RELID, 'truncated');
        RETURN NULL;
    END IF;

    PERFORM set_config('writ.image_count', image_count::text, true);
    IF image_count = images_max + 1 THEN
        INSERT INTO writ.images (label, marker) VALUES (session_label, 'too large');
    ELSIF image_count <= images_max THEN
        old_text := textin(record_out(OLD));
        new_text := textin(record_out(NEW));
        INSERT INTO writ.images (label, relation, layout, is_nested, old_row, new_row, checksum)
        VALUES (session_label, TG_RELID, writ.layout(TG_RELID), pg_trigger_depth() > 1, old_text, new_text,
            writ.checksum(old_text, new_text));
    END IF;
    RETURN NULL;
END $$;

-- Returns true if a table has both capture triggers. The types stand for AFTER each changed row, and AFTER TRUNCATE.
CREATE OR REPLACE FUNCTION writ.is_covered(wanted oid) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT count(DISTINCT tgtype) = 2 FROM pg_trigger
    WHERE tgrelid = wanted AND tgfoid = 'writ.capture'::regproc AND tgenabled IN ('O', 'A') AND tgtype IN (29, 32) AND tgattr = ''
$$;

-- Queues a run of writ_commit. The row itself is not needed for that.
CREATE OR REPLACE FUNCTION writ.queue_check(session_label text, kind text) RETURNS void LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    queued tid;
BEGIN
    INSERT INTO writ.images (label, marker) VALUES (session_label, kind) RETURNING ctid INTO queued;
    DELETE FROM writ.images WHERE ctid = queued;
END $$;

-- Marks a change that has also written to a table without images, so that no undo restores only a part of it.
--
-- The check must follow the transaction's last write. It therefore queues itself once more, behind the application's deferred
-- triggers. If that run starts at once, SET CONSTRAINTS has made this one early, and the trigger is deferred again.
CREATE OR REPLACE FUNCTION writ.mark_uncovered_writes() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NEW.marker IS DISTINCT FROM 'last check' THEN
        PERFORM set_config('writ.has_checked', 'off', true);
        PERFORM writ.queue_check(NEW.label, 'last check');
        IF current_setting('writ.has_checked') = 'on' THEN
            SET CONSTRAINTS writ.writ_commit DEFERRED;
            PERFORM writ.queue_check(NEW.label, 'check');
        END IF;
        RETURN NULL;
    END IF;

    PERFORM set_config('writ.has_checked', 'on', true);
    INSERT INTO writ.images (label, relation, marker)
    SELECT DISTINCT NEW.label, c.oid, 'uncovered' FROM pg_locks AS l, LATERAL (SELECT * FROM pg_class WHERE oid = l.relation OFFSET 0) AS c
    WHERE l.pid = pg_backend_pid() AND c.oid >= 16384 AND c.relpersistence <> 't' AND c.relnamespace <> 'writ'::regnamespace
        AND CASE l.mode || ' ' || c.relkind::text
            WHEN 'RowExclusiveLock f' THEN true
            WHEN 'RowExclusiveLock r' THEN
                pg_stat_get_xact_tuples_inserted(c.oid) + pg_stat_get_xact_tuples_updated(c.oid) + pg_stat_get_xact_tuples_deleted(c.oid) > 0
                AND NOT writ.is_covered(c.oid)
            -- TRUNCATE gives a table a new file.
            WHEN 'AccessExclusiveLock r' THEN c.relfilenode <> c.oid AND NOT writ.is_covered(c.oid)
            END;
    RETURN NULL;
END $$;

-- It runs for a change's first image, at the commit.
DROP TRIGGER IF EXISTS writ_commit ON writ.images;
CREATE CONSTRAINT TRIGGER writ_commit AFTER INSERT ON writ.images DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
WHEN (NEW.marker IN ('check', 'last check') OR (NEW.marker IS NULL AND current_setting('writ.image_count', true) = '1'))
EXECUTE FUNCTION writ.mark_uncovered_writes();

-- Returns the tables that lack a working capture trigger. Partitions have their own, so their parents need none.
CREATE OR REPLACE FUNCTION writ.uncovered_tables() RETURNS SETOF regclass LANGUAGE sql STABLE
SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.oid::regclass FROM pg_class AS c
    WHERE c.relkind = 'r' AND c.relpersistence <> 't' AND c.oid >= 16384 AND c.relnamespace <> 'writ'::regnamespace
        AND NOT writ.is_covered(c.oid)
$$;

-- Adds the triggers to a table. Returns false if the table is locked, or if the caller may not do that.
CREATE OR REPLACE FUNCTION writ.cover(wanted regclass) RETURNS boolean LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- No statement can make a setting NULL again, so a session cannot turn the capture off.
    action CONSTANT text := 'WHEN (current_setting(''writ.images'', true) IS NOT NULL) EXECUTE FUNCTION writ.capture()';
BEGIN
    EXECUTE format('CREATE OR REPLACE TRIGGER writ_images AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW %s', wanted, action);
    EXECUTE format('CREATE OR REPLACE TRIGGER writ_truncate AFTER TRUNCATE ON %s FOR EACH STATEMENT %s', wanted, action);
    RETURN true;
EXCEPTION WHEN insufficient_privilege OR lock_not_available OR undefined_table OR syntax_error THEN
    RETURN false;
END $$;

-- Replaces the images of some changes with a marker, so that an undo of their delegation does not skip them unnoticed.
CREATE OR REPLACE FUNCTION writ.erase(changes bigint[]) RETURNS bigint LANGUAGE sql
SET search_path = pg_catalog, pg_temp AS $$
    WITH removed AS (
        DELETE FROM writ.images WHERE change = ANY (changes) AND (marker IS NULL OR marker IN ('truncated', 'uncovered')) RETURNING change, at, label
    ), marked AS (
        INSERT INTO writ.images (change, at, label, marker)
        SELECT change, min(at), min(label), 'erased' FROM removed GROUP BY change RETURNING 1
    )
    SELECT count(*) FROM marked
$$;

-- Returns the changes whose time is up. Those of one delegation expire together.
CREATE OR REPLACE FUNCTION writ.expired_changes() RETURNS SETOF bigint LANGUAGE sql STABLE
SET search_path = pg_catalog, pg_temp AS $$
    SELECT unnest(array_agg(DISTINCT change)) FROM writ.images
    GROUP BY coalesce(nullif(split_part(label, ' ', 3), '-'), change::text)
    HAVING max(at) < now() - (SELECT retention FROM writ.settings())
$$;

-- Deletes the expired changes, and erases the oldest ones that exceed the size limit.
CREATE OR REPLACE FUNCTION writ.expire() RETURNS void LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    row_overhead CONSTANT int := 150;
    bytes_max bigint := (SELECT s.bytes_max FROM writ.settings() AS s);
BEGIN
    DELETE FROM writ.images WHERE change = ANY (ARRAY(SELECT writ.expired_changes()));
    PERFORM writ.expire_samples();

    PERFORM writ.erase(ARRAY(
        SELECT change FROM (
            SELECT change, sum(sum(row_overhead + coalesce(pg_column_size(old_row), 0) + coalesce(pg_column_size(new_row), 0)))
                OVER (ORDER BY max(at) DESC) AS bytes_with_newer
            FROM writ.images WHERE marker IS NULL GROUP BY change) AS sized
        WHERE bytes_with_newer > bytes_max));
END $$;
