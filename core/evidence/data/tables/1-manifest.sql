-- Manifest validation. Times are compared as text, so they must be in canonical form.
SELECT wrong('manifest.json', 'the period is not in canonical form, or `outcome_before` is not one day before the period ends')
FROM settings
WHERE (period_start, period_end, outcome_before) IS NOT (moment(us(period_start)), moment(us(period_end)), moment(us(period_end) - 86400000000));

SELECT wrong('manifest.json', 'the checkpoints belong to different lakes') WHERE (SELECT count(DISTINCT lake) FROM checkpoints) > 1;

SELECT wrong('manifest.json', 'the period ends before it starts') FROM settings WHERE period_end <= period_start;

SELECT wrong('manifest.json', 'a checkpoint has an invalid lake or key name')
FROM checkpoints WHERE replaced(lake || ' ' || key, '\A[!-~]+ [0-9a-f]{16}\Z', '') <> '';

-- The first checkpoint must be at least an hour before the period.
SELECT wrong('records.jsonl.gz', 'the checkpoints do not enclose the period: records may have been withheld')
FROM checkpoints, settings WHERE iif(place = 'first', us(at) + 3600000000 > us(period_start), at < period_end);

-- Each source's records must span the sequence numbers that the checkpoints sign.
WITH heads AS (SELECT place, its.key AS source, value AS seq FROM checkpoints, json_each(heads) its),
signed AS (
    SELECT source, coalesce(max(seq) FILTER (WHERE place = 'first'), 0) AS before, max(seq) FILTER (WHERE place = 'last') AS after
    FROM (SELECT * FROM heads UNION ALL SELECT NULL, source, NULL FROM sources) GROUP BY source
), counted AS (
    SELECT source, coalesce(after - before, 0) AS signed, coalesce(last_seq - first_seq + 1, 0) AS here, last_seq, after
    FROM signed LEFT JOIN sources USING (source)
)
SELECT wrong('records.jsonl.gz', printf('%s wrote %d records according to the checkpoints, but the pack has %d', source, signed, here))
FROM counted WHERE signed <> here OR last_seq <> after;
