-- The OSCAL documents, byte for byte. This also verifies their links, hashes and findings.
CREATE VIEW oscal AS
SELECT 'https://writ.example/ns/evidence' AS ns, exported_at || 'Z' AS at, writ_version, framework <> 'nist-800-53' AS has_catalog, period,
    json_object('title', NULL, 'last-modified', exported_at || 'Z', 'version', '1', 'oscal-version', '1.2.1') AS metadata,
    (SELECT json_object('control-selections', json_array(json_object('include-controls', json_group_array(json_object('control-id', lower(id))))))
     FROM controls) AS reviewed
FROM pack;

-- The targets of findings: SP 800-53A objectives, or one objective defined by Writ.
CREATE TABLE objectives AS
SELECT controls.id AS control, coalesce(value, lower(controls.id) || '_obj') AS objective
FROM controls LEFT JOIN json_each(objectives) ORDER BY controls.rowid, key;

INSERT INTO documents
SELECT 'oscal/catalog.json', pretty(json_object('catalog', json_object(
    'uuid', id('oscal/catalog.json'),
    'metadata', json_set(metadata, '$.title', title || ': objectives for database access, as interpreted by Writ'),
    'controls', (SELECT json_group_array(json_object('id', lower(id), 'title', coalesce(nullif(controls.title, ''), id), 'parts', (
        SELECT json_group_array(json_object('id', objective, 'name', 'assessment-objective', 'prose', question))
        FROM objectives WHERE control = controls.id))) FROM controls)))), NULL
FROM oscal, framework WHERE has_catalog;

WITH implemented (control, does) AS (VALUES
    ('ac-3', 'Each statement is authorized by policy before it reaches the database.'),
    ('ac-7', 'Logins are refused after five wrong passwords for one user name from one network within 60 seconds.'),
    ('au-3', 'Each audit record contains the request, time, user, delegating user, client address and outcome.'),
    ('au-9.3', 'Audit records are hash-chained and included in a Merkle tree with a signed root.'),
    ('si-10', 'Statements are parsed with the server''s own grammar; a statement that cannot be analyzed is denied unless policy allows it.'),
    ('si-11', 'A denial names the rule and the next step, and reveals no data.'))
INSERT INTO documents
SELECT 'oscal/component-definition.json', pretty(json_object('component-definition', json_object(
    'uuid', id('oscal/component-definition.json'),
    'metadata', json_set(metadata, '$.title', 'Writ'),
    'components', json_array(json_object(
        'uuid', id('writ'), 'type', 'software', 'title', 'Writ', 'description', 'An identity-aware gateway in front of databases',
        'props', json_array(json_object('ns', ns, 'name', 'version', 'value', writ_version)),
        'control-implementations', json_array(json_object(
            'uuid', id('implementation'), 'source', 'https://doi.org/10.6028/NIST.SP.800-53r5', 'description', 'Controls that Writ implements',
            'implemented-requirements', (
                SELECT json_group_array(json_object('uuid', id('does ' || control), 'control-id', control, 'description', does))
                FROM implemented)))))))), NULL
FROM oscal;

WITH resources (json) AS (
    SELECT json_object('uuid', id('ssp'), 'title', 'No system security plan was provided', 'description', 'Replace this resource with your system security plan after import')
    UNION ALL
    SELECT json_object('uuid', id('questions'), 'title', 'Control objectives for database access',
                       'rlinks', json_array(json_object('href', 'catalog.json', 'media-type', 'application/json'))) FROM oscal WHERE has_catalog
)
INSERT INTO documents
SELECT 'oscal/assessment-plan.json', pretty(json_object('assessment-plan', json_object(
    'uuid', id('oscal/assessment-plan.json'),
    'metadata', json_set(metadata, '$.title', 'Assessment plan'),
    'import-ssp', json_object('href', '#' || id('ssp')),
    'local-definitions', json_object('activities', (
        SELECT json_group_array(json_object(
            'uuid', id('activity ' || id), 'title', id,
            'description', printf('%s. %s Query over the table %s: %s', title, procedure, population, sql),
            'props', json_array(json_object('name', 'method', 'value', iif(kind = 'review', 'EXAMINE', 'TEST')))))
        FROM checks)),
    'reviewed-controls', json(reviewed),
    'assessment-subjects', json_array(json_object('type', 'component', 'include-all', json_object())),
    'back-matter', json_object('resources', (SELECT json_group_array(json(json)) FROM resources))))), NULL
FROM oscal;

WITH observations (json) AS (
    SELECT json_group_array(json_object(
        'uuid', id('observation ' || id), 'title', id,
        'description', printf('%s. Population: %d %s. Test performed: %s Result: %s.', title, cases, unit, procedure, result),
        'props', json_array(json_object('ns', ns, 'name', 'population', 'value', cases || ''), json_object(
            'ns', ns, 'name', CASE kind WHEN 'exception' THEN 'exceptions' WHEN 'review' THEN 'to-judge' ELSE 'gaps' END, 'value', items || '')),
        'methods', json_array(iif(kind = 'review', 'EXAMINE', 'TEST')),
        'types', json_array('control-objective'),
        'origins', json_array(json_object('actors', json_array(json_object('type', 'tool', 'actor-uuid', id('writ'))))),
        'relevant-evidence', json_array(
            json_object('href', '#' || id('populations/' || population || '.jsonl.gz'), 'description', 'the whole population'),
            json_object('href', '#' || id('queries/' || id || '.sql'), 'description', 'the test as SQL'),
            json_object('href', '#' || id('results.json'), 'description', 'all exceptions and review items')),
        'collected', at))
    FROM tests, oscal
), judged AS (
    -- One failed test fails an objective; satisfying it requires every test to pass. Review lists do not count.
    SELECT control, sum(items > 0) > 0 AS has_failed, sum(status IN ('no_exceptions', 'exceptions_noted')) = count(*) AS is_whole,
        json_group_array(json_object('observation-uuid', id('observation ' || id)))
            FILTER (WHERE status IN ('no_exceptions', 'exceptions_noted')) AS observed
    FROM control_tests LEFT JOIN tests USING (id) WHERE kind IS NOT 'review' GROUP BY control
), findings (json) AS (
    SELECT json_group_array(json_object(
        'uuid', id('finding ' || objective), 'title', objective,
        'description', 'Applies only to databases accessed through Writ' || iif("limit" = '', '', '; ' || "limit"),
        'target', json_object('type', 'objective-id', 'target-id', objective, 'status', json_object(
            'state', iif(has_failed, 'not-satisfied', 'satisfied'), 'reason', iif(has_failed, 'fail', 'pass'))),
        'related-observations', json(observed)))
    FROM objectives CROSS JOIN judged USING (control) CROSS JOIN controls ON controls.id = control WHERE has_failed OR is_whole
), remarks (text) AS (
    SELECT 'Incomplete: ' || words || '.' FROM incomplete
    UNION ALL SELECT printf('Not tested: %s (%s). Source of evidence: %s.', title, reason, other_system) FROM tests_not_run
    UNION ALL SELECT 'Out of scope: ' || group_concat(id, ', ') || '.' FROM other_controls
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
    'metadata', json_set(metadata, '$.title', 'Assessment results'),
    'import-ap', json_object('href', 'assessment-plan.json'),
    -- OSCAL allows a list to be absent but not empty.
    'results', json_array(json_remove(json_object(
        'uuid', id('result'), 'title', period, 'description', (SELECT text FROM first_lines WHERE word = 'Conclusion'),
        'start', period_start || 'Z', 'end', period_end || 'Z',
        'props', (SELECT json_group_array(json_object('ns', ns, 'name', name, 'value', value)) FROM (
            SELECT place || '-checkpoint' AS name, number || ' ' || root AS value FROM checkpoints
            UNION ALL SELECT key, value FROM pack, json_each(json_object('organization', organization, 'system', system, 'preparer', preparer))
            WHERE value IS NOT NULL)),
        'reviewed-controls', json(reviewed),
        'observations', json(observations.json),
        'remarks', (SELECT group_concat(text, char(10)) FROM remarks),
        'findings', json(findings.json)), iif(findings.json = '[]', '$.findings', '$.nothing'))),
    'back-matter', json_object('resources', json(resources.json))))), NULL
FROM oscal, settings, observations, findings, resources;
