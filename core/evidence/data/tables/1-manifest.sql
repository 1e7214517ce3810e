-- What the manifest may not say. Times are compared as texts, so each has one way to be written.
SELECT wrong('manifest.json', 'its period is not written as times of records are, or its `outcome_before` is not a day before the period ends')
FROM settings
WHERE (period_start, period_end, outcome_before) IS NOT (moment(us(period_start)), moment(us(period_end)), moment(us(period_end) - 86400000000));

SELECT wrong('manifest.json', 'its checkpoints are of two lakes') WHERE (SELECT count(DISTINCT lake) FROM checkpoints) > 1;
