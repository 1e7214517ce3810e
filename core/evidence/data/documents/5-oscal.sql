-- The documents for OSCAL, byte for byte: so no link leads to nothing, no hash is of another file, and no finding says more than its tests.
CREATE VIEW oscal AS
SELECT 'https://writ.example/ns/evidence' AS ns, made_at || 'Z' AS at, made_by, framework <> 'nist-800-53' AS has_catalog, period,
    json_object('title', NULL, 'last-modified', made_at || 'Z', 'version', '1', 'oscal-version', '1.2.1') AS metadata,
    (SELECT json_object('control-selections', json_array(json_object('include-controls', json_group_array(json_object('control-id', lower(id))))))
     FROM controls) AS reviewed
FROM pack;

-- What findings are about: objectives of SP 800-53A, or our own question.
CREATE TABLE objectives AS
SELECT controls.id AS control, coalesce(value, lower(controls.id) || '_obj') AS objective
FROM controls LEFT JOIN json_each(objectives) ORDER BY controls.rowid, key;

INSERT INTO documents
SELECT 'oscal/catalog.json', pretty(json_object('catalog', json_object(
    'uuid', id('oscal/catalog.json'),
    'metadata', json_set(metadata, '$.title', title || ': what it comes to for databases, in our words'),
    'controls', (SELECT json_group_array(json_object('id', lower(id), 'title', coalesce(nullif(controls.title, ''), id), 'parts', (
        SELECT json_group_array(json_object('id', objective, 'name', 'assessment-objective', 'prose', question))
        FROM objectives WHERE control = controls.id))) FROM controls)))), NULL
FROM oscal, framework WHERE has_catalog;

WITH implemented (control, does) AS (VALUES
    ('ac-3', 'Each statement is decided by policy before any of it reaches the database.'),
    ('ac-7', 'After five wrong passwords of one name from one network within 60 seconds further ones are refused.'),
    ('au-3', 'Each record says what was asked, when, by whom, for whom, from where, and how it ended.'),
    ('au-9.3', 'Records are chained by hashes and stand in a Merkle tree whose root is signed.'),
    ('si-10', 'Statements are parsed with the server''s own grammar; what cannot be known is refused unless policy allows it.'),
    ('si-11', 'A refusal names the rule and the next step, and nothing of the data.'))
INSERT INTO documents
SELECT 'oscal/component-definition.json', pretty(json_object('component-definition', json_object(
    'uuid', id('oscal/component-definition.json'),
    'metadata', json_set(metadata, '$.title', 'Writ'),
    'components', json_array(json_object(
        'uuid', id('writ'), 'type', 'software', 'title', 'Writ', 'description', 'An identity-aware gateway in front of databases',
        'props', json_array(json_object('ns', ns, 'name', 'version', 'value', made_by)),
        'control-implementations', json_array(json_object(
            'uuid', id('implementation'), 'source', 'https://doi.org/10.6028/NIST.SP.800-53r5', 'description', 'What Writ does itself',
            'implemented-requirements', (
                SELECT json_group_array(json_object('uuid', id('does ' || control), 'control-id', control, 'description', does))
                FROM implemented)))))))), NULL
FROM oscal;

WITH resources (json) AS (
    SELECT json_object('uuid', id('ssp'), 'title', 'No system security plan was given', 'description', 'Name yours here when this is imported')
    UNION ALL
    SELECT json_object('uuid', id('questions'), 'title', 'The questions that these controls come to for databases',
                       'rlinks', json_array(json_object('href', 'catalog.json', 'media-type', 'application/json'))) FROM oscal WHERE has_catalog
)
INSERT INTO documents
SELECT 'oscal/assessment-plan.json', pretty(json_object('assessment-plan', json_object(
    'uuid', id('oscal/assessment-plan.json'),
    'metadata', json_set(metadata, '$.title', 'What is tested, and how'),
    'import-ssp', json_object('href', '#' || id('ssp')),
    'local-definitions', json_object('activities', (
        SELECT json_group_array(json_object(
            'uuid', id('activity ' || id), 'title', id, 'description', printf('%s Over the table %s: %s', question, population, sql),
            'props', json_array(json_object('name', 'method', 'value', iif(kind = 'review', 'EXAMINE', 'TEST')))))
        FROM checks)),
    'reviewed-controls', json(reviewed),
    'assessment-subjects', json_array(json_object('type', 'component', 'include-all', json_object())),
    'back-matter', json_object('resources', (SELECT json_group_array(json(json)) FROM resources))))), NULL
FROM oscal;

WITH observations (json) AS (
    SELECT json_group_array(json_object(
        'uuid', id('observation ' || id), 'title', id,
        'description', printf('%s %d rows looked at, %d %s%s', question, cases, items,
                              CASE kind WHEN 'exception' THEN 'exceptions' WHEN 'review' THEN 'to be judged by a person' ELSE 'gaps' END,
                              iif(cases = 0, '; there was no case, which is no pass', '')),
        'props', json_array(json_object('ns', ns, 'name', 'population', 'value', cases || ''), json_object(
            'ns', ns, 'name', CASE kind WHEN 'exception' THEN 'exceptions' WHEN 'review' THEN 'to-judge' ELSE 'gaps' END, 'value', items || '')),
        'methods', json_array(iif(kind = 'review', 'EXAMINE', 'TEST')),
        'types', json_array('control-objective'),
        'origins', json_array(json_object('actors', json_array(json_object('type', 'tool', 'actor-uuid', id('writ'))))),
        'relevant-evidence', json_array(
            json_object('href', '#' || id('populations/' || population || '.jsonl.gz'), 'description', 'the whole population'),
            json_object('href', '#' || id('queries/' || id || '.sql'), 'description', 'the test as SQL'),
            json_object('href', '#' || id('results.json'), 'description', 'all that was found')),
        'collected', at))
    FROM tests, oscal
), judged AS (
    -- One test that found something is enough to say no; all must have had a case to say yes. Lists for people say neither.
    SELECT control, sum(items > 0) > 0 AS has_failed, sum(cases > 0) = count(*) AS is_whole,
        json_group_array(json_object('observation-uuid', id('observation ' || id))) FILTER (WHERE cases > 0) AS observed
    FROM control_tests LEFT JOIN tests USING (id) WHERE kind IS NOT 'review' GROUP BY control
), findings (json) AS (
    SELECT json_group_array(json_object(
        'uuid', id('finding ' || objective), 'title', objective,
        'description', 'For databases behind Writ alone' || iif("limit" = '', '', '; ' || "limit"),
        'target', json_object('type', 'objective-id', 'target-id', objective, 'status', json_object(
            'state', iif(has_failed, 'not-satisfied', 'satisfied'), 'reason', iif(has_failed, 'fail', 'pass'))),
        'related-observations', json(observed)))
    FROM objectives CROSS JOIN judged USING (control) CROSS JOIN controls ON controls.id = control WHERE has_failed OR is_whole
), remarks (text) AS (
    SELECT 'Not complete: ' || words || '.' FROM incomplete
    UNION ALL SELECT printf('Not shown: %s (%s). Evidence is in: %s.', question, why, elsewhere) FROM tests_not_run
    UNION ALL SELECT 'Not shown, as databases say nothing about it: ' || group_concat(id, ', ') || '.' FROM other_controls
), resources (json) AS (
    SELECT json_group_array(json_object(
        'uuid', id(value ->> 'name'), 'title', value ->> 'name', 'props', json_array(json_object('name', 'type', 'value', 'evidence')),
        'rlinks', json_array(json_object(
            'href', '../' || (value ->> 'name'),
            'media-type', CASE replaced(value ->> 'name', '.*\.', '')
                WHEN 'gz' THEN 'application/gzip' WHEN 'html' THEN 'text/html' WHEN 'pdf' THEN 'application/pdf' WHEN 'json' THEN 'application/json'
                WHEN 'xlsx' THEN 'application/vnd.openxmlformats-officedocument.spreadsheetml.sheet' ELSE 'text/plain' END,
            'hashes', json_array(json_object('algorithm', 'SHA-256', 'value', value ->> 'sha256'))))))
    FROM files, json_each(text, '$.files') WHERE name = 'manifest.json' AND value ->> 'name' NOT GLOB 'oscal/*'
)
INSERT INTO documents
SELECT 'oscal/assessment-results.json', pretty(json_object('assessment-results', json_object(
    'uuid', id('oscal/assessment-results.json'),
    'metadata', json_set(metadata, '$.title', 'What was found'),
    'import-ap', json_object('href', 'assessment-plan.json'),
    -- A list may be left out, and never be empty.
    'results', json_array(json_remove(json_object(
        'uuid', id('result'), 'title', period, 'description', 'Every row was tested, none sampled',
        'start', period_start || 'Z', 'end', period_end || 'Z',
        'props', (SELECT json_group_array(json_object('ns', ns, 'name', place || '-checkpoint', 'value', number || ' ' || root)) FROM checkpoints),
        'reviewed-controls', json(reviewed),
        'observations', json(observations.json),
        'remarks', (SELECT group_concat(text, char(10)) FROM remarks),
        'findings', json(findings.json)), iif(findings.json = '[]', '$.findings', '$.nothing'))),
    'back-matter', json_object('resources', json(resources.json))))), NULL
FROM oscal, settings, observations, findings, resources;
