-- Lets the transaction `dry_run` take a sample, and returns the ID of that sample.
CREATE OR REPLACE FUNCTION writ.open_sample(digest text, dry_run bigint) RETURNS uuid LANGUAGE sql
SET search_path = pg_catalog, pg_temp AS $$
    SELECT writ.expire_samples();
    INSERT INTO writ.samples (statement, dry_run) VALUES (digest, dry_run)
    ON CONFLICT (statement) DO UPDATE SET dry_run = excluded.dry_run, at = excluded.at RETURNING id
$$;

-- Returns an image whose long values are cut off. Leaving out a large row would tell the length of its masked values.
CREATE OR REPLACE FUNCTION writ.shorten(image text, relation oid, salt uuid) RETURNS text LANGUAGE sql STABLE STRICT
SET search_path = pg_catalog, pg_temp AS $$
    SELECT '(' || string_agg(coalesce('"' || replace(replace(short, chr(92), chr(92) || chr(92)), '"', '""') || '"', ''), ',' ORDER BY position) || ')'
    FROM unnest(writ.fields(image, ARRAY(
            SELECT row_number() OVER ()::int FROM pg_attribute WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped)))
        WITH ORDINALITY AS fields (value, position),
        -- Screening would miss a number or an address that is cut in two. The hash shows whether the rest differs.
        LATERAL (SELECT CASE WHEN length(value) <= 500 THEN value
            ELSE regexp_replace(left(value, 500), '[[:digit:] ().+-]*[[:alnum:]@._+-]*$', '')
                || '... #' || left(encode(sha256(textsend(salt || value)), 'hex'), 16) END) AS cut (short)
$$;

-- Returns the first images of this transaction with their tables, and the reason why it could not be undone.
--
-- The images have masked values, and a dry run uses the requester's login. Any transaction that the main login has not named gets no row.
CREATE OR REPLACE FUNCTION writ.take_sample() RETURNS TABLE (images json, tables json, undo_obstacle text)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    WITH own AS MATERIALIZED (
        SELECT relation, layout, at, old_row, new_row, row_number() OVER (PARTITION BY relation ORDER BY at) AS number
        FROM writ.images WHERE change = txid_current_if_assigned() AND marker IS NULL
    ), sampled AS (
        SELECT relation, at FROM own WHERE number = 1 ORDER BY at LIMIT 10
    ), secret AS MATERIALIZED (
        SELECT gen_random_uuid() AS salt
    ), summary AS MATERIALIZED (
        SELECT * FROM writ.summarize(ARRAY[txid_current_if_assigned()]))
    SELECT
        (SELECT coalesce(json_agg(first_rows), '[]') FROM (
            SELECT relation, layout, number, at, writ.shorten(old_row, relation, salt) AS old_row, writ.shorten(new_row, relation, salt) AS new_row
            FROM own, secret WHERE number <= 10 AND relation IN (SELECT relation FROM sampled)) AS first_rows),
        (SELECT coalesce(json_agg(json_build_object(
                'name', n.nspname || '.' || c.relname, 'key_columns', coalesce(writ.key_columns(c.oid), '{}'),
                'inserted', s.inserted, 'updated', s.updated, 'deleted', s.deleted, 'is_history', s.is_history,
                'stamped_columns', writ.stamped_columns(c.oid)) ORDER BY sampled.at), '[]')
            FROM sampled JOIN summary AS s USING (relation)
            JOIN pg_class AS c ON c.oid = s.relation JOIN pg_namespace AS n ON n.oid = c.relnamespace),
        coalesce((SELECT min(obstacle) FROM summary),
            CASE WHEN writ.count_uncovered_writes() > 0 THEN 'it changes a table that has no row images' END)
    FROM writ.samples WHERE dry_run = txid_current_if_assigned()
$$;
