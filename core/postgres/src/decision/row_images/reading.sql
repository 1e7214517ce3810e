CREATE OR REPLACE FUNCTION writ.key_columns(wanted oid) RETURNS name[] LANGUAGE sql STABLE
SET search_path = pg_catalog, pg_temp AS $$
    SELECT array_agg(a.attname ORDER BY k.position)
    FROM pg_constraint AS c, unnest(c.conkey) WITH ORDINALITY AS k (number, position), pg_attribute AS a
    WHERE c.conrelid = wanted AND c.contype = 'p' AND a.attrelid = wanted AND a.attnum = k.number
$$;

-- Returns the timestamps and the version counters that a trigger sets in each updated row, such as updated_at. An undo cannot restore them.
CREATE OR REPLACE FUNCTION writ.stamped_columns(wanted oid) RETURNS name[] LANGUAGE sql STABLE
SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $$
    SELECT coalesce(array_agg(a.attname ORDER BY a.attnum), '{}') FROM pg_attribute AS a
    WHERE a.attrelid = wanted AND a.attnum > 0 AND EXISTS (
        SELECT FROM pg_trigger AS t JOIN pg_proc AS f ON f.oid = t.tgfoid
        -- The bits stand for FOR EACH ROW, BEFORE and UPDATE.
        WHERE t.tgrelid = wanted AND t.tgenabled <> 'D' AND t.tgtype & 19 = 19 AND CASE
            WHEN a.atttypid IN ('timestamp'::regtype, 'timestamptz'::regtype) THEN
                a.attname::text = ANY (string_to_array(encode(t.tgargs, 'escape'), '\000'))
                OR lower(a.attname) IN (
                    SELECT found[1] FROM regexp_matches(lower(f.prosrc), '(?:;|begin|then|else)\s*new\."?(\w+)"?\s*:?=', 'g') AS found)
            WHEN a.atttypid IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype) THEN
                lower(a.attname) IN (
                    SELECT found[1] FROM regexp_matches(lower(f.prosrc), 'new\."?(\w+)"?\s*:?=\s*(?:old|new)\."?\1"?\s*\+\s*1\s*;', 'g') AS found)
            END)
$$;

-- Returns each change that was undone, unless that undo was undone too.
CREATE OR REPLACE FUNCTION writ.undone_changes() RETURNS TABLE (change bigint, undone_by bigint) LANGUAGE sql STABLE
SET search_path = pg_catalog, pg_temp AS $$
    SELECT target, max(u.change) FROM writ.images AS u, unnest(u.undoes) AS target
    WHERE u.marker = 'undo' AND NOT EXISTS (SELECT FROM writ.images AS later WHERE later.marker = 'undo' AND u.change = ANY (later.undoes))
    GROUP BY target
$$;

-- Returns the newest changes that match a filter. With `is_own`, they are those of the session's principal or of its agents.
CREATE OR REPLACE FUNCTION writ.matching_changes(filter jsonb) RETURNS bigint[] LANGUAGE sql STABLE
SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(
        SELECT i.change FROM writ.images AS i, string_to_array(i.label, ' ') AS part
        WHERE (filter->'changes' = '[]' OR i.change = ANY (ARRAY(SELECT jsonb_array_elements_text(filter->'changes')::bigint)))
            AND (filter->'is_own' = 'false' OR current_setting('writ.principal', true) = ANY (part[1:2]))
            AND coalesce(filter->>'principal' = ANY (part[1:2]), true)
            AND coalesce(filter->>'delegation' = part[3], true)
            AND coalesce(filter->>'session' = part[4], true)
            AND (filter->>'relation' IS NULL OR i.relation = (filter->>'relation')::oid)
            AND (filter->'is_in_effect' IS DISTINCT FROM 'true' OR i.change NOT IN (SELECT u.change FROM writ.undone_changes() AS u))
            AND i.change NOT IN (SELECT writ.expired_changes())
        GROUP BY i.change ORDER BY max(i.at) DESC LIMIT (filter->>'changes_max')::bigint)
$$;

-- Returns what some changes did to each table, and what stands in the way of an undo.
CREATE OR REPLACE FUNCTION writ.summarize(changes bigint[])
RETURNS TABLE (change bigint, relation oid, inserted bigint, updated bigint, deleted bigint, is_history boolean, obstacle text)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH with_triggers AS MATERIALIZED (
        SELECT DISTINCT i.change FROM writ.images AS i WHERE i.change = ANY (changes) AND NOT i.is_nested
            AND i.relation IN (SELECT tgrelid FROM pg_trigger WHERE NOT tgisinternal AND tgfoid <> 'writ.capture'::regproc))
    SELECT change, relation, inserted, updated, deleted, is_history, CASE
        WHEN marker = 'erased' THEN 'its images were erased'
        WHEN marker = 'too large' THEN 'it changed more than 250,000 rows'
        WHEN marker = 'truncated' THEN format('it truncated %s', relation::regclass)
        WHEN marker = 'uncovered' THEN format('%s had no row images', relation::regclass)
        WHEN writ.layout(relation) IS NULL THEN 'one of its tables was dropped'
        WHEN layouts <> ARRAY[writ.layout(relation)] THEN format('the columns of %s have changed', relation::regclass)
        WHEN is_edited THEN format('its images of %s were edited', relation::regclass)
        WHEN writ.key_columns(relation) IS NULL AND NOT is_history THEN format('%s has no primary key', relation::regclass)
        END
    FROM (
        SELECT change, relation, max(marker) AS marker,
            count(*) FILTER (WHERE old_row IS NULL AND new_row IS NOT NULL) AS inserted,
            count(*) FILTER (WHERE old_row IS NOT NULL AND new_row IS NOT NULL) AS updated,
            count(*) FILTER (WHERE old_row IS NOT NULL AND new_row IS NULL) AS deleted,
            -- A table keeps the rows that only the triggers of other tables have added. Those of a view's trigger are the change itself.
            bool_and(bool_and(marker IS NULL AND is_nested AND old_row IS NULL) AND change IN (SELECT * FROM with_triggers)) OVER (PARTITION BY relation) AS is_history,
            array_agg(DISTINCT layout) AS layouts,
            bool_or(checksum IS DISTINCT FROM writ.checksum(old_row, new_row)) AS is_edited
        FROM writ.images WHERE change = ANY (changes) AND marker IS DISTINCT FROM 'undo'
        GROUP BY change, relation) AS counted
$$;

-- Lists changes, with one row for each table. It returns no value of any row.
CREATE OR REPLACE FUNCTION writ.changes(filter jsonb)
RETURNS TABLE (change bigint, at_micros bigint, principal text, on_behalf_of text, delegation text, session text,
    undoes json, undone_by bigint, table_name text, key_columns json, inserted bigint, updated bigint, deleted bigint,
    is_history boolean, stamped_columns json, obstacle text)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    WITH found AS MATERIALIZED (SELECT writ.matching_changes(filter) AS changes), headers AS (
        SELECT i.change, max(i.at) AS at, string_to_array(min(i.label), ' ') AS part, max(i.undoes) AS undoes
        FROM writ.images AS i, found WHERE i.change = ANY (found.changes) GROUP BY i.change)
    SELECT h.change, (extract(epoch FROM h.at) * 1000000)::bigint, h.part[1], nullif(h.part[2], '-'), nullif(h.part[3], '-'),
        nullif(h.part[4], '-'), to_json(h.undoes), u.undone_by, n.nspname || '.' || c.relname, to_json(writ.key_columns(s.relation)),
        s.inserted, s.updated, s.deleted, s.is_history, to_json(writ.stamped_columns(s.relation)), s.obstacle
    FROM found, writ.summarize(found.changes) AS s
    JOIN headers AS h USING (change)
    LEFT JOIN writ.undone_changes() AS u USING (change)
    LEFT JOIN pg_class AS c ON c.oid = s.relation
    LEFT JOIN pg_namespace AS n ON n.oid = c.relnamespace
    ORDER BY h.at DESC, h.change, 9
$$;

-- Returns the fields at some positions of an image. A cast to the table's type could run its owner's code.
CREATE OR REPLACE FUNCTION writ.fields(image text, positions int[]) RETURNS text[] LANGUAGE sql IMMUTABLE STRICT
SET search_path = pg_catalog, pg_temp AS $$
    SELECT array_agg(all_fields[position] ORDER BY n) FROM unnest(positions) WITH ORDINALITY AS wanted (position, n), (
        SELECT array_agg(coalesce(replace(replace(part[1], '""', '"'), chr(92) || chr(92), chr(92)), nullif(part[2], '')) ORDER BY n) AS all_fields
        FROM regexp_matches(substr(image, 2, length(image) - 2) || ',', '(?:"((?:[^"]|"")*)"|([^,"]*)),', 'g') WITH ORDINALITY AS found (part, n)
    ) AS parsed
$$;

-- Returns the changed rows of one table, with the columns that the filter lists by number. The edge lists those that the viewer
-- sees. The server leaves out those that the session's login may not read, so neither relies on the other.
CREATE OR REPLACE FUNCTION writ.changed_rows(filter jsonb)
RETURNS TABLE (change bigint, number bigint, has_old boolean, has_new boolean, old_values text[], new_values text[])
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    WITH target AS MATERIALIZED (
        SELECT oid, writ.layout(oid) AS layout, CASE WHEN filter->>'sample' IS NULL THEN writ.matching_changes(filter) END AS changes
        FROM pg_class
        WHERE oid = (filter->>'relation')::oid AND NOT relrowsecurity AND has_schema_privilege(session_user, relnamespace, 'USAGE')
    ), listed AS MATERIALIZED (
        SELECT array_agg(attname::text ORDER BY attnum) AS names,
            array_agg(CASE WHEN has_column_privilege(session_user, attrelid, attnum, 'SELECT') THEN position::int END ORDER BY attnum) AS positions
        FROM (SELECT a.attrelid, a.attnum, a.attname, row_number() OVER (ORDER BY a.attnum) AS position FROM target, pg_attribute AS a
            WHERE a.attrelid = target.oid AND a.attnum > 0 AND NOT a.attisdropped) AS numbered
        WHERE filter->'columns' @> to_jsonb(attnum)
    ), images AS (
        SELECT i.change, row_number() OVER (PARTITION BY i.change ORDER BY i.at) AS number, i.at, i.old_row, i.new_row
        FROM target, writ.images AS i
        WHERE i.change = ANY (target.changes) AND i.relation = target.oid AND i.layout = target.layout AND i.marker IS NULL
        UNION ALL
        SELECT 0, i.number, i.at, i.old_row, i.new_row
        FROM target, writ.samples AS s,
            json_to_recordset(s.images) AS i (relation oid, layout bigint, number bigint, at timestamptz, old_row text, new_row text)
        WHERE s.id::text = filter->>'sample' AND s.sources = coalesce(filter->'sources', '{}') AND i.relation = target.oid AND i.layout = target.layout)
    SELECT change, number, old_row IS NOT NULL, new_row IS NOT NULL, writ.fields(old_row, positions), writ.fields(new_row, positions)
    FROM (
        SELECT * FROM images, listed
        WHERE (filter->'numbers' = '[]' OR filter->'numbers' @> to_jsonb(number)) AND (filter->'row' = '{}'
            OR jsonb_object(names, writ.fields(old_row, positions)) @> (filter->'row')
            OR jsonb_object(names, writ.fields(new_row, positions)) @> (filter->'row'))
        ORDER BY at LIMIT (filter->>'rows_max')::bigint) AS shown
    ORDER BY at
$$;
