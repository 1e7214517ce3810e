-- Drops the temporary tables of day.sql.
PRAGMA temp_store = DEFAULT;

-- The manifest must have exactly these fields and types: a threshold given as text would compare wrongly, and free text would appear in the report.
-- In the pattern, @ is a time, # a number, % a string, ~ a name, = a line and & hexadecimal digits.
WITH shape (pattern) AS (
    SELECT '\A{"format":1,"setup":{"framework":"(soc2|nist-800-53|fedramp)","settings":{"period_start":@,"period_end":@,"dormant_days":#,'
        || '"leaver_hours":#,"review_days":#,"refused_burst":#,"bulk_rows":#,"outcome_before":@,"alert_days":#},"with_text":(true|false),'
        || '"leavers":(null|\[({"person":%,"left_at":@(,"returned":@)?},?)*\]),("responses":\[({"test":=,"item":=,"response":=},?)+\],)?'
        || '("published_at":"https?://[^"]*",)?'
        || '("organization":~,)?("system":~,)?("preparer":~,)?"exported_at":@,'
        || '"writ_version":"writ [0-9A-Za-z.+-]{1,40}"},"first_checkpoint":(null|&),"last_checkpoint":&,"key":(null|"[0-9a-f]+( [0-9a-f]+:[0-9]+:[0-9]+)*"),("cosigned":&,)?'
        || '"tables":{[^{}]*},"files":\[({"name":%,"bytes":\d+,"sha256":&},?)*\]}\Z'
), written (pattern) AS (
    SELECT replace(replace(replace(replace(replace(replace(pattern, '=', '"([^"\\]|\\["\\]){0,1000}"'), '~', '"([^"\\]|\\["\\]){1,120}"'),
        '@', '"[0-9T:.-]{26}"'), '#', '[0-9]{1,10}'), '%', '"([^"\\]|\\.)*"'), '&', '"[0-9a-f]+"')
    FROM shape
)
SELECT wrong(name, 'file is not in canonical form')
FROM files, written
WHERE name = 'manifest.json' AND (
    replaced(json(text), pattern, '') <> ''
    OR EXISTS (SELECT 1 FROM json_tree(text, '$.setup') WHERE key IN ('left_at', 'returned', 'exported_at') AND value <> moment(us(value)))
    OR (SELECT max(dormant_days, leaver_hours, review_days, refused_burst, bulk_rows, alert_days) >= 1 << 32 FROM settings)
    OR EXISTS (SELECT 1 FROM leavers WHERE returned_at < left_at)
    OR (SELECT count(*) > count(DISTINCT value ->> 'name') FROM json_each(text, '$.files')));
