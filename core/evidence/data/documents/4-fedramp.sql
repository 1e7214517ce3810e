-- The FedRAMP documents, byte for byte. The script has run each test for each day, over the tables of tables/day.sql.
WITH proofs (what, file) AS (VALUES
    ('Daily values of each test', 'fedramp/daily-values.jsonl'),
    ('Test results with all exceptions', 'results.json'),
    ('Every file with its hash, and the signed checkpoints', 'manifest.json')
), validations AS MATERIALIZED (
    SELECT control, period || ': ' || id || ': ' || iif(kind IS NULL, 'not tested in this export', printf('population %d; %s', cases, result)) AS words
    FROM control_tests LEFT JOIN tests USING (id), pack ORDER BY kind IS NULL, control_tests.rowid
)
INSERT INTO documents
SELECT 'fedramp/key-security-indicators.json', pretty(json_object('keySecurityIndicators', json_group_array(json_object(
    'ksiId', id,
    'ksiImplementation', json_array(
        question || ' Writ authorizes and records every statement that passes through it, and records every approval, account change and policy change.',
        'Limitation: ' || iif("limit" = '', 'applies only to databases accessed through Writ', "limit") || '.'),
    'ksiValidation', (SELECT json_group_array(words) FROM validations WHERE control = controls.id),
    'ksiAssessment', json_array(),
    'ksiTests', (SELECT json_group_array(printf('%s: %s. Run over every row of %s, for the period and for each day.', id, tests.title, population))
                 FROM control_tests CROSS JOIN tests USING (id) WHERE control = controls.id),
    'ksiEvidence', (SELECT json_group_array(json_patch(
        json_object('evidenceType', 'Audit Record', 'evidenceDescription', what, 'evidenceText', '`' || file || '` in the pack',
                    'lastUpdated', substr(exported_at, 1, 10)),
        json_object('evidenceLocation', rtrim(published_at, '/') || '/' || file))) FROM proofs))))), NULL
FROM controls, pack WHERE framework = 'fedramp' GROUP BY framework;

CREATE INDEX found_by_day ON found (day, id);

INSERT INTO documents
SELECT 'fedramp/daily-values.jsonl', (
    SELECT coalesce(group_concat(line || char(10), ''), '') FROM (
        SELECT json_object('day', day, 'ksiId', control, 'test', checks.id, 'kind', iif(is_run, kind, NULL), 'looked_at', cases.cases,
                           'found', (SELECT count(*) FROM found WHERE day = cases.day AND id = cases.id)) AS line
        FROM cases JOIN checks USING (id) JOIN control_tests USING (id) WHERE day IS NOT NULL ORDER BY day, n, control_tests.rowid
    )), NULL
FROM pack WHERE framework = 'fedramp';
