-- The generated queries group images, and never join them with each other. The planner cannot estimate their number, and a
-- nested loop would take hours for a large change.

-- Returns the SQL for the key, and for the compared columns, of a table's row that has the alias `alias`.
CREATE OR REPLACE FUNCTION writ.row_sql(wanted regclass, alias text, OUT key_sql text, OUT content_sql text)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('ROW(%s)::text', string_agg(format('%I.%I', alias, attname), ', ' ORDER BY attnum) FILTER (WHERE attname = ANY (keys))),
        format('ROW(%s)::text', string_agg(format('%I.%I', alias, attname), ', ' ORDER BY attnum) FILTER (WHERE attname <> ALL (stamped)))
    FROM pg_attribute, writ.key_columns(wanted) AS keys, writ.stamped_columns(wanted) AS stamped
    WHERE attrelid = wanted AND attnum > 0 AND NOT attisdropped AND attgenerated <> 'v'
$$;

-- Returns the condition that the table's row `t` has the key of the image `r`.
CREATE OR REPLACE FUNCTION writ.same_key_sql(wanted regclass) RETURNS text LANGUAGE sql STABLE
SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(format('t.%1$I = r.%1$I', name), ' AND ') FROM unnest(writ.key_columns(wanted)) AS name
$$;

-- Returns a query for the row versions that the changes matching `condition` removed (n = -1) and added (n = 1).
CREATE OR REPLACE FUNCTION writ.versions_sql(wanted regclass, condition text) RETURNS text LANGUAGE sql STABLE
SET search_path = pg_catalog, pg_temp AS $$
    SELECT format($query$
        SELECT i.change, i.number, i.at, v.image, v.n, %s AS key, %s AS content
        FROM (SELECT *, row_number() OVER (PARTITION BY change ORDER BY at) AS number FROM writ.images
                WHERE relation = %s AND layout = %s AND %s) AS i,
            LATERAL (VALUES (i.old_row, -1), (i.new_row, 1)) AS v (image, n), CAST(v.image AS %s) AS r
        WHERE v.image IS NOT NULL
        $query$, key_sql, content_sql, wanted::oid, writ.layout(wanted), condition, wanted)
    FROM writ.row_sql(wanted, 'r')
$$;

-- Returns a query for the net effect of the changes $1 on a table: the row versions that they removed and added for good.
--
-- If `keeps_unchanged`, a row that was overwritten with its own values is listed both ways. An undo that skipped it would
-- confirm a guess of a masked value.
CREATE OR REPLACE FUNCTION writ.net_sql(wanted regclass, keeps_unchanged boolean) RETURNS text LANGUAGE sql STABLE
SET search_path = pg_catalog, pg_temp AS $$
    SELECT format($query$
        SELECT image, counted.n, key, content FROM (
            SELECT *, bool_and(total = 0) OVER same_key AND added_at >= max(removed_at) OVER same_key
                AND row_number() OVER (same_key ORDER BY added_at DESC) = 1 AS is_unchanged
            FROM (
                SELECT key, content, (array_agg(image ORDER BY at, n))[1] AS image, sum(n) AS total,
                    max(at) FILTER (WHERE n > 0) AS added_at, max(at) FILTER (WHERE n < 0) AS removed_at
                FROM (%s) AS versions GROUP BY key, content) AS grouped
            WINDOW same_key AS (PARTITION BY key)) AS marked,
            LATERAL (SELECT total WHERE total <> 0 UNION ALL SELECT unnest(ARRAY[-1, 1]) WHERE %L AND is_unchanged) AS counted (n)
        $query$, writ.versions_sql(wanted, 'change = ANY ($1)'), keeps_unchanged)
$$;

-- Returns a query for the rows of a table that were changed since the changes $1, each as `change:number`.
--
-- A later write that has images counts even if it has stored the same values, for the same reason as above.
CREATE OR REPLACE FUNCTION writ.conflicts_sql(wanted regclass) RETURNS text LANGUAGE sql STABLE
SET search_path = pg_catalog, pg_temp AS $$
    SELECT format($query$
        WITH net AS MATERIALIZED (%2$s), signs (key, kind, at, name) AS (
            SELECT key, 'own', at, change || ':' || number FROM (%1$s) AS own
            UNION ALL
            SELECT key, 'later', at, NULL FROM (%7$s) AS later
            UNION ALL
            SELECT x.key, CASE WHEN t.ctid IS NOT NULL AND %5$s = x.content THEN 'as written' ELSE 'differs' END, NULL, NULL
            FROM net AS x CROSS JOIN LATERAL CAST(x.image AS %3$s) AS r LEFT JOIN ONLY %3$s AS t ON %4$s WHERE x.n > 0
            UNION ALL
            SELECT %6$s, 'exists', NULL, NULL
            FROM net AS x CROSS JOIN LATERAL CAST(x.image AS %3$s) AS r JOIN ONLY %3$s AS t ON %4$s WHERE x.n < 0)
        SELECT ARRAY(
            SELECT (array_agg(name ORDER BY at) FILTER (WHERE kind = 'own'))[1] FROM signs GROUP BY key
            HAVING bool_or(kind = 'own') AND (bool_or(kind = 'differs') OR (bool_or(kind = 'exists') AND NOT bool_or(kind = 'as written'))
                OR max(at) FILTER (WHERE kind = 'later') > min(at) FILTER (WHERE kind = 'own'))
            ORDER BY min(at))
        $query$,
        writ.versions_sql(wanted, 'change = ANY ($1)'), writ.net_sql(wanted, true), wanted, writ.same_key_sql(wanted), content_sql, key_sql,
        writ.versions_sql(wanted, $later$change <> ALL ($1) AND at > (SELECT min(f.at) FROM writ.images AS f WHERE f.change = ANY ($1))
            AND change NOT IN (SELECT u.change FROM writ.images AS u WHERE u.marker = 'undo'
                UNION SELECT u.change FROM writ.undone_changes() AS u WHERE u.undone_by <> ALL ($1))$later$))
    FROM writ.row_sql(wanted, 't')
$$;

-- Returns one statement that reverses the net effect of the changes $1 on some tables. Foreign keys are checked at its end,
-- so the order of the tables does not matter. Unique keys are checked at once, so rows are deleted first and inserted last.
CREATE OR REPLACE FUNCTION writ.reversal_sql(tables regclass[], keeps_unchanged boolean) RETURNS text LANGUAGE sql STABLE
SET search_path = pg_catalog, pg_temp AS $$
    WITH described AS (
        SELECT wanted, position, writ.same_key_sql(wanted) AS same_key,
            format('n%s AS x, CAST(x.image AS %s) AS r', position, wanted) AS source,
            string_agg(format('%I', attname), ', ' ORDER BY attnum) AS names,
            string_agg(format('r.%I', attname), ', ' ORDER BY attnum) AS old_values,
            string_agg(format('%1$I = r.%1$I', attname), ', ') FILTER (WHERE attidentity <> 'a' AND attname <> ALL (writ.stamped_columns(wanted))) AS assignments
        FROM unnest(tables) WITH ORDINALITY AS listed (wanted, position)
        JOIN pg_attribute ON attrelid = wanted AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
        GROUP BY wanted, position
    ), steps AS (
        SELECT 0 AS phase, 'n' || position AS name, format(
            'MATERIALIZED (SELECT image, n, count(*) OVER (PARTITION BY key) > 1 AS is_paired FROM (%s) AS net)',
            writ.net_sql(wanted, keeps_unchanged)) AS body
        FROM described
        UNION ALL
        SELECT 1, 'd' || position, format(
            '(DELETE FROM ONLY %s AS t USING %s WHERE x.n > 0 AND NOT x.is_paired AND %s RETURNING 1)', wanted, source, same_key)
        FROM described
        UNION ALL
        SELECT 2, 'u' || position, format(
            '(UPDATE ONLY %s AS t SET %s FROM %s WHERE x.n < 0 AND x.is_paired AND %s RETURNING 1)', wanted, assignments, source, same_key)
        FROM described WHERE assignments IS NOT NULL
        UNION ALL
        SELECT 3, 'i' || position, format(
            '(INSERT INTO %s (%s) OVERRIDING SYSTEM VALUE SELECT %s FROM %s WHERE x.n < 0 AND NOT x.is_paired RETURNING 1)',
            wanted, names, old_values, source)
        FROM described)
    SELECT format('WITH %s SELECT %s', string_agg(name || ' AS ' || body, ', ' ORDER BY phase, name),
        string_agg(format('(SELECT count(*) FROM %s)', name), ' + ' ORDER BY phase, name))
    FROM steps
$$;

-- Returns the tables in which `changes` do not cancel out. Only those in `restored` must lose the rows that triggers have added.
CREATE OR REPLACE FUNCTION writ.unbalanced_tables(changes bigint[], restored regclass[]) RETURNS regclass[] LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    wanted regclass;
    is_unbalanced boolean;
    unbalanced regclass[] := '{}';
BEGIN
    FOR wanted IN SELECT DISTINCT relation FROM writ.images WHERE change = ANY (changes) AND marker IS NULL LOOP
        EXECUTE format('SELECT EXISTS (SELECT FROM (%s) AS net WHERE n < 0 OR $2)', writ.net_sql(wanted, false))
        INTO is_unbalanced USING changes, wanted = ANY (restored);

        IF is_unbalanced THEN
            unbalanced := unbalanced || wanted;
        END IF;
    END LOOP;
    RETURN unbalanced;
END $$;

-- Counts this transaction's writes to tables without images.
CREATE OR REPLACE FUNCTION writ.count_uncovered_writes() RETURNS numeric LANGUAGE sql
SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(sum(pg_stat_get_xact_tuples_inserted(t) + pg_stat_get_xact_tuples_updated(t) + pg_stat_get_xact_tuples_deleted(t)), 0)
    FROM writ.uncovered_tables() AS t
$$;

-- Returns the reason why some changes cannot be undone as `plan` says, whatever their rows hold now, or NULL.
CREATE OR REPLACE FUNCTION writ.undo_obstacle(changes bigint[], plan jsonb) RETURNS text LANGUAGE sql
SET search_path = pg_catalog, pg_temp AS $$
    WITH summary AS MATERIALIZED (
        SELECT s.*, n.nspname || '.' || c.relname AS name FROM writ.summarize(changes) AS s
        LEFT JOIN pg_class AS c ON c.oid = s.relation LEFT JOIN pg_namespace AS n ON n.oid = c.relnamespace
    ), needed AS (
        SELECT CASE WHEN is_history THEN 'left_out' ELSE 'tables' END AS list, name FROM summary
        UNION
        SELECT 'left_out', name || '.' || stamped FROM summary, unnest(writ.stamped_columns(relation)) AS stamped WHERE NOT is_history
    ), planned AS (
        SELECT list, name FROM unnest('{tables, left_out}'::text[]) AS list, jsonb_array_elements_text(plan->list) AS name)
    SELECT reason FROM (
        SELECT 'this session''s changes get no images, or its transaction has changed rows already'
        WHERE current_setting('writ.images', true) IS NULL OR txid_current_if_assigned() IS NOT NULL
        UNION ALL
        SELECT format('change %s is not known, or has expired', wanted) FROM unnest(changes) AS wanted
        WHERE NOT EXISTS (SELECT FROM writ.images WHERE change = wanted) OR wanted IN (SELECT writ.expired_changes())
        UNION ALL
        SELECT format('change %s was undone by change %s', change, undone_by) FROM writ.undone_changes()
        WHERE change = ANY (changes) AND undone_by <> ALL (changes)
        UNION ALL
        SELECT format('change %s cannot be undone, because %s', change, obstacle) FROM summary WHERE obstacle IS NOT NULL
        UNION ALL
        SELECT 'the request does not name the tables and the rows that the changes have now; request it again'
        WHERE (plan->>'rows')::bigint IS DISTINCT FROM (SELECT coalesce(sum(inserted + updated + deleted), 0) FROM summary WHERE NOT is_history)
            OR EXISTS (TABLE needed EXCEPT TABLE planned) OR EXISTS (TABLE planned EXCEPT TABLE needed)
    ) AS reasons (reason) LIMIT 1
$$;

-- Names the rows of some tables that were changed since `changes`, or returns NULL. It keeps its caller's search path, which finds the keys' operators.
CREATE OR REPLACE FUNCTION writ.describe_conflicts(changes bigint[], tables regclass[]) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    named_rows_max CONSTANT int := 10;
    wanted regclass;
    conflicts text[];
BEGIN
    FOREACH wanted IN ARRAY tables LOOP
        EXECUTE writ.conflicts_sql(wanted) INTO conflicts USING changes;
        IF conflicts <> '{}' THEN
            RETURN (SELECT format('rows of %s.%s were changed since (%s in all): %s', n.nspname, c.relname, cardinality(conflicts),
                    array_to_string(conflicts[:named_rows_max], ' '))
                FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace WHERE c.oid = wanted);
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

-- Reverses the changes of `plan`, and returns the number of this undo, which is a change too. It fails unless they cancel out exactly.
--
-- The application's triggers fire as for any other write. They get the session's search path and time zone.
CREATE OR REPLACE FUNCTION writ.undo(plan jsonb, session_path text DEFAULT current_setting('search_path'))
RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET DateStyle = ISO SET IntervalStyle = postgres
SET extra_float_digits = 3 SET lc_monetary = 'C' SET array_nulls = on SET xmloption = content SET jit = off
SET enable_hashjoin = on SET enable_indexscan = on SET enable_sort = on AS $$
DECLARE
    changes bigint[] := ARRAY(SELECT jsonb_array_elements_text(plan->'changes')::bigint);
    refusal text := writ.undo_obstacle(changes, plan);
    uncovered_writes numeric := writ.count_uncovered_writes();
    restored regclass[] := ARRAY(SELECT DISTINCT relation FROM writ.summarize(changes) WHERE NOT is_history);
    written_directly regclass[] := ARRAY(SELECT DISTINCT relation FROM writ.images WHERE change = ANY (changes) AND NOT is_nested);
    with_this_undo bigint[];
    unbalanced regclass[];
    failed_constraint text;
BEGIN
    PERFORM set_config('search_path', concat_ws(', ', 'pg_catalog', nullif(session_path, '')), true);
    IF refusal IS NULL THEN
        refusal := writ.describe_conflicts(changes, restored);
    END IF;

    IF refusal IS NULL THEN
        BEGIN
            INSERT INTO writ.images (label, marker, undoes) VALUES (set_config('writ.images', NULL, true), 'undo', changes);
            IF written_directly <> '{}' THEN
                EXECUTE writ.reversal_sql(written_directly, true) USING changes;
            END IF;

            -- Triggers may not have reversed their own writes, or may have made new ones.
            with_this_undo := changes || txid_current();
            unbalanced := writ.unbalanced_tables(with_this_undo, restored);
            IF (SELECT bool_and(writ.key_columns(t) IS NOT NULL) FROM unnest(unbalanced) AS t) THEN
                EXECUTE writ.reversal_sql(unbalanced, false) USING with_this_undo;
            END IF;
            SET CONSTRAINTS ALL IMMEDIATE;

            unbalanced := writ.unbalanced_tables(with_this_undo, restored);
            IF unbalanced <> '{}' THEN
                refusal := format('it would not restore %s exactly, because of a later write or a trigger', array_to_string(unbalanced, ', '));
            ELSIF writ.count_uncovered_writes() <> uncovered_writes THEN
                refusal := 'it would change a table that has no row images';
            ELSIF EXISTS (SELECT FROM writ.images WHERE change = txid_current() AND marker IN ('too large', 'truncated')) THEN
                refusal := 'it would change more rows than can be checked';
            END IF;
            IF refusal IS NOT NULL THEN
                RAISE object_not_in_prerequisite_state;
            END IF;
        EXCEPTION WHEN OTHERS THEN
            -- The server's message could quote a masked value.
            GET STACKED DIAGNOSTICS failed_constraint = CONSTRAINT_NAME;
            -- The reversal is rolled back now. It may have waited for a writer that has committed since the first check.
            refusal := coalesce(writ.describe_conflicts(changes, restored), refusal, CASE WHEN SQLSTATE LIKE '23%' AND failed_constraint <> ''
                THEN format('the earlier rows would violate the constraint %I', failed_constraint)
                ELSE format('a trigger, a lock or a privilege stopped it with SQLSTATE %s', SQLSTATE) END);
        END;
    END IF;

    IF refusal IS NOT NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'nothing was undone: ' || refusal;
    END IF;
    RETURN txid_current();
END $$;
