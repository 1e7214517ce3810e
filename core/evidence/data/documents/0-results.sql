-- The files of this directory say how the report, results.json and the documents for OSCAL and FedRAMP follow from the tables. They are for
-- SQLite: verify-evidence.py runs them in the order of their names, after those of tables/ and queries/, and holds each row of `documents`
-- against the pack. It gives them these functions beside those of tables/:
--   shown(text, most)           at most so many letters of a text, as HTML has them; what the PDF has no sign for is written as \u{65e5}
--   short(time)                 a time as people read it
--   replaced(text, pattern, by) with a regular expression of Python
--   matches(text, pattern)      what it finds, or the groups of that, as a list in JSON
--   pretty(json)                with two spaces for each level
--   digest(text)                SHA-256, in hex
--   own()                       that of the script itself
--   id(name)                    the UUID that this pack has for a name
-- A text that comes from a record is given to them as a BLOB: as TEXT it would end at its first zero.

-- What a file has to be; `there`: what of it is compared, where that is not all of it.
CREATE TABLE documents (file, due, there);

CREATE TABLE pack AS
SELECT manifest.text ->> '$.setup.framework' AS framework, manifest.text ->> '$.setup.made_at' AS made_at,
    manifest.text ->> '$.setup.made_by' AS made_by, manifest.text ->> '$.setup.published_at' AS published_at,
    manifest.text ->> '$.setup.with_text' AS with_text, json_type(manifest.text, '$.setup.leavers') = 'array' AS has_leavers,
    short(period_start) || ' to ' || short(period_end) AS period
FROM files manifest, settings WHERE name = 'manifest.json';

INSERT INTO documents SELECT name, pretty(text), NULL FROM files WHERE name = 'manifest.json';

-- What the result of each test means, and which table it looks at; in the order of the report.
CREATE TABLE kinds (id, kind, population);
INSERT INTO kinds VALUES
    ('nothing-lost', 'completeness', 'streams'),
    ('nothing-late', 'completeness', 'streams'),
    ('outcome-known', 'completeness', 'statements'),
    ('nobody-went-around', 'completeness', 'server_sessions'),
    ('server-count-usable', 'completeness', 'server_sessions'),
    ('denied-stays-denied', 'exception', 'statements'),
    ('held-until-approved', 'exception', 'statements'),
    ('four-eyes', 'exception', 'approvals'),
    ('ran-as-approved', 'exception', 'approval_uses'),
    ('destruction-approved', 'exception', 'statements'),
    ('leaver-disabled', 'exception', 'accounts'),
    ('leaver-silent', 'exception', 'accounts'),
    ('dormant', 'exception', 'accounts'),
    ('reviewed', 'exception', 'accounts'),
    ('agent-sponsored', 'exception', 'accounts'),
    ('self-granted', 'exception', 'account_changes'),
    ('named-actor', 'exception', 'statements'),
    ('encrypted', 'exception', 'sessions'),
    ('unmasked-reads', 'review', 'access'),
    ('rules-then-data', 'review', 'rule_changes'),
    ('by-hand', 'review', 'statements'),
    ('bulk', 'review', 'statements'),
    ('guessing', 'review', 'connections_refused'),
    ('no-other-way-in', 'review', 'server_roles'),
    ('refused-commands', 'review', 'refused_commands'),
    ('log-readers', 'review', 'record_reads');

-- What each test found in the whole period, numbered.
CREATE TABLE items AS SELECT id, item, row_number() OVER (PARTITION BY id ORDER BY item) AS n FROM found WHERE day IS NULL;
CREATE INDEX items_by_test ON items (id, n);

-- A test's file has a line each for its question, its cases and what it finds.
CREATE TABLE checks AS
SELECT kinds.rowid AS n, id, kind, population, replaced(text, '-- (.*)\n.*\n.*\n', '\1') AS question,
    replaced(text, '.*\n.*\n(.*);\n', '\1') AS sql, has_leavers OR id NOT GLOB 'leaver-*' AS is_run,
    (SELECT cases FROM cases WHERE id = kinds.id AND day IS NULL) AS cases, (SELECT count(*) FROM items WHERE id = kinds.id) AS items
FROM kinds JOIN files ON name = 'queries/' || id || '.sql', pack ORDER BY n;

CREATE TABLE tests AS
SELECT *,
    CASE WHEN items = 0 AND cases = 0 THEN 'no case'
         WHEN kind = 'review' THEN iif(items = 0, 'nothing', printf('%,d', items)) || ' to judge'
         WHEN kind = 'exception' THEN iif(items = 0, 'no', printf('%,d', items)) || iif(items > 1, ' exceptions', ' exception')
         ELSE iif(items = 0, 'yes', printf('no (%,d listed)', items)) END AS result,
    CASE WHEN items = 0 THEN iif(cases = 0 OR kind = 'review', 'soft', 'good') ELSE iif(kind = 'review', 'look', 'bad') END AS tone
FROM checks WHERE is_run ORDER BY n;

CREATE TABLE tests_not_run AS
SELECT id, question, 'no list of leavers was given' AS why, 'the personnel system; export again with --leavers FILE' AS elsewhere
FROM checks WHERE NOT is_run ORDER BY n;

-- The framework, with the controls that records say something about, and the others.
CREATE TABLE framework AS
SELECT value ->> 'title' AS title, value AS json FROM files, json_each(text), pack WHERE name = 'documents/controls.json' AND key = framework;

CREATE TABLE controls AS
SELECT value ->> 'id' AS id, coalesce(value ->> 'title', '') AS title, value ->> 'question' AS question, value -> 'tests' AS tests,
    coalesce(value ->> 'limit', '') AS "limit", coalesce(value -> 'objectives', '[]') AS objectives, coalesce(value ->> 'others', 0) AS others
FROM framework, json_each(framework.json, '$.shown');

CREATE TABLE control_tests AS SELECT controls.id AS control, value AS id FROM controls, json_each(tests) ORDER BY controls.rowid, key;

CREATE TABLE other_controls AS
SELECT value ->> 'id' AS id, coalesce(value ->> 'why', '') AS why, coalesce(value ->> 'elsewhere', '') AS elsewhere
FROM framework, json_each(framework.json, '$.not_shown');

-- Why the period is not complete; no row: it is.
CREATE TABLE incomplete AS
SELECT printf('accounts, edges and approvals of the control plane''s events %d to %d are not known: the lake has them no more, or they were left out',
              before + 1, max(event_seq - 1, 0)) AS words
FROM (SELECT * FROM events_missing ORDER BY event_seq LIMIT 1)
UNION ALL
SELECT 'records begin on ' || short(earliest) || ' only'
FROM (SELECT min(earliest) AS earliest FROM sources WHERE is_from_the_begin), settings WHERE earliest > period_start
UNION ALL
SELECT CASE id WHEN 'nothing-lost' THEN 'records were lost by ' || names
               WHEN 'nothing-late' THEN 'nothing came from ' || names || ' after the period ended: idle or silent'
               WHEN 'outcome-known' THEN 'of ' || items || ' statements it is not known how they ended'
               WHEN 'nobody-went-around' THEN 'sessions went around Writ (' || names || ')'
               ELSE 'whether any went around Writ cannot be told for ' || names || iif(items > 3, ', …', '') END
FROM (SELECT *, (SELECT group_concat(item, ', ') FROM items WHERE id = tests.id AND n <= 3) AS names FROM tests)
WHERE kind = 'completeness' AND items > 0;

-- Records that stand in the pack without a part, by what the script calls them.
CREATE TABLE not_proven AS
WITH called (what, one, many, fields) AS (VALUES
    ('statement', 'statement', 'statements', 'who, for whom, when, where, what was used, the decision, the approval'),
    ('question', 'question to the lake', 'questions to the lake', 'who, when'),
    ('approval_requested', 'request for approval', 'requests for approval', 'who, for whom, when, the digest of what was asked for'),
    ('password_set', 'password that was set', 'passwords that were set', 'whose, by whom, when'),
    ('database_set', 'change to a database', 'changes to databases', 'which, by whom, when'))
SELECT count, printf('%d %s (%s)', count, iif(count = 1, one, many), fields) AS words FROM called CROSS JOIN counts USING (what);

-- Of somebody who is on the list more than once, as it is written for the last time that they left.
CREATE TABLE unknown_leavers AS
SELECT written FROM (
    SELECT *, row_number() OVER (PARTITION BY person ORDER BY left_at DESC, leavers.rowid) AS n FROM leavers, settings WHERE left_at < period_end
)
WHERE n = 1 AND person NOT IN (SELECT person(principal) FROM accounts) ORDER BY person;

INSERT INTO documents SELECT 'results.json', pretty(json_object(
    'doubts', json_array(),
    'incomplete', (SELECT json_group_array(words) FROM incomplete),
    'not_proven', (SELECT json_group_array(words) FROM not_proven),
    'tests', (SELECT json_group_array(json_object('id', id, 'kind', kind, 'question', question, 'population', population, 'cases', cases,
                                                  'items', (SELECT json_group_array(item) FROM items WHERE id = tests.id))) FROM tests),
    'not_shown', (SELECT json_group_array(json_object('id', id, 'question', question, 'why', why, 'elsewhere', elsewhere)) FROM tests_not_run),
    'leavers_without_account', (SELECT json_group_array(written) FROM unknown_leavers))), NULL;
