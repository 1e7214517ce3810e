-- What the manifest may not say. Times are compared as texts, so each has one way to be written.
SELECT wrong('manifest.json', 'its period is not written as times of records are, or its `outcome_before` is not a day before the period ends')
FROM settings
WHERE (period_start, period_end, outcome_before) IS NOT (moment(us(period_start)), moment(us(period_end)), moment(us(period_end) - 86400000000));

SELECT wrong('manifest.json', 'its checkpoints are of two lakes') WHERE (SELECT count(DISTINCT lake) FROM checkpoints) > 1;

SELECT wrong('manifest.json', 'its period ends before it begins') FROM settings WHERE period_end <= period_start;

SELECT wrong('manifest.json', 'a checkpoint names a lake or a key that there cannot be')
FROM checkpoints WHERE replaced(lake || ' ' || key, '\A[!-~]+ [0-9a-f]{16}\Z', '') <> '';

-- The first checkpoint is an hour before the period.
SELECT wrong('records.jsonl.gz', 'its checkpoints are not around the period: records of it may be hidden')
FROM checkpoints, settings WHERE iif(place = 'first', us(at) + 3600000000 > us(period_start), at < period_end);

-- Each source's records are those between where the checkpoints say that it was.
WITH heads AS (SELECT place, its.key AS source, value AS seq FROM checkpoints, json_each(heads) its),
signed AS (
    SELECT source, coalesce(max(seq) FILTER (WHERE place = 'first'), 0) AS before, max(seq) FILTER (WHERE place = 'last') AS after
    FROM (SELECT * FROM heads UNION ALL SELECT NULL, source, NULL FROM sources) GROUP BY source
), counted AS (
    SELECT source, coalesce(after - before, 0) AS signed, coalesce(last_seq - first_seq + 1, 0) AS here, last_seq, after
    FROM signed LEFT JOIN sources USING (source)
)
SELECT wrong('records.jsonl.gz', printf('%s wrote %d records in this time, and %d are here', source, signed, here))
FROM counted WHERE signed <> here OR last_seq <> after;
