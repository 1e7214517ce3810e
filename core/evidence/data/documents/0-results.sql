-- The files in this directory derive report.html, results.json and the OSCAL and FedRAMP documents from the tables. verify-evidence.py runs them in
-- SQLite in name order, after tables/ and queries/, and compares each row of `documents` with the pack. It adds these functions:
--   shown(text, most)           truncates and HTML-escapes text; characters outside Latin-1 become \u{65e5}
--   short(time)                 formats a time for display
--   replaced(text, pattern, by) replaces matches of a Python regular expression
--   pretty(json)                indents JSON by two spaces
--   own()                       the script's own SHA-256
--   id(name)                    the pack's UUID for a name
-- Text from records is passed as a BLOB, because TEXT would end at the first NUL.

-- The expected content of each file. `there` is the value to compare it with, if that is not the whole file.
CREATE TABLE documents (file, due, there);

CREATE TABLE pack AS
SELECT manifest.text ->> '$.setup.framework' AS framework, manifest.text ->> '$.setup.exported_at' AS exported_at,
    manifest.text ->> '$.setup.writ_version' AS writ_version, manifest.text ->> '$.setup.published_at' AS published_at,
    manifest.text ->> '$.setup.with_text' AS with_text, json_type(manifest.text, '$.setup.leavers') = 'array' AS has_leavers,
    manifest.text ->> '$.setup.organization' AS organization, manifest.text ->> '$.setup.system' AS system,
    manifest.text ->> '$.setup.preparer' AS preparer, short(period_start) || ' to ' || short(period_end) AS period
FROM files manifest, settings WHERE name = 'manifest.json';

INSERT INTO documents SELECT name, pretty(text), NULL FROM files WHERE name = 'manifest.json';

-- The kind and table of each test, in report order.
CREATE TABLE kinds (id, kind, population);
INSERT INTO kinds VALUES
    ('nothing-lost', 'completeness', 'streams'),
    ('nothing-late', 'completeness', 'streams'),
    ('outcome-known', 'completeness', 'statements'),
    ('nobody-went-around', 'completeness', 'server_sessions'),
    ('server-count-usable', 'completeness', 'server_sessions'),
    ('denied-stays-denied', 'exception', 'statements'),
    ('held-until-approved', 'exception', 'statements'),
    ('observe-mode', 'exception', 'statements'),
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
    ('second-factor', 'exception', 'sessions'),
    ('session-limits', 'exception', 'sessions'),
    ('login-notice', 'exception', 'sessions'),
    ('ticket-referenced', 'exception', 'approvals'),
    ('deployment-approved', 'exception', 'deployments'),
    ('deployment-bounded', 'exception', 'statements'),
    ('review-completed', 'exception', 'review_items'),
    ('review-independent', 'exception', 'review_items'),
    ('detections-ran', 'exception', 'detection_days'),
    ('alerts-closed', 'exception', 'alerts'),
    ('alerts-independent', 'exception', 'alerts'),
    ('unmasked-reads', 'review', 'access'),
    ('break-glass', 'review', 'account_changes'),
    ('keys-confirmed-locally', 'review', 'account_changes'),
    ('rules-then-data', 'review', 'rule_changes'),
    ('by-hand', 'review', 'statements'),
    ('exempt-destruction', 'review', 'statements'),
    ('bulk', 'review', 'statements'),
    ('guessing', 'review', 'connections_refused'),
    ('no-other-way-in', 'review', 'server_roles'),
    ('refused-commands', 'review', 'refused_commands'),
    ('log-readers', 'review', 'record_reads'),
    ('cryptography', 'review', 'crypto_modules');
-- SOC 2 prescribes none of these.
DELETE FROM kinds WHERE id IN ('second-factor', 'session-limits', 'login-notice') AND (SELECT framework FROM pack) = 'soc2';
DELETE FROM found WHERE id NOT IN (SELECT id FROM kinds);

-- The items of each test for the whole period, numbered.
CREATE TABLE items AS SELECT id, item, row_number() OVER (PARTITION BY id ORDER BY item) AS n FROM found WHERE day IS NULL;
CREATE INDEX items_by_test ON items (id, n);

-- A test's file has three lines: the title, the population query and the item query.
CREATE TABLE checks AS
SELECT kinds.rowid AS n, id, kind, population, replaced(text, '-- (.*)\n.*\n.*\n', '\1') AS title,
    (SELECT text -> printf('$."%s"', kinds.id) ->> 'population' FROM files WHERE name = 'documents/tests.json') AS unit,
    (SELECT text -> printf('$."%s"', kinds.id) ->> 'procedure' FROM files WHERE name = 'documents/tests.json') AS procedure,
    coalesce((SELECT text -> printf('$."%s"', kinds.id) ->> 'finding' FROM files WHERE name = 'documents/tests.json'),
             replaced(text, '-- (.*)\n.*\n.*\n', '\1')) AS finding,
    replaced(text, '.*\n.*\n(.*);\n', '\1') AS sql, has_leavers OR id NOT GLOB 'leaver-*' AS is_run,
    (SELECT cases FROM cases WHERE id = kinds.id AND day IS NULL) AS cases, (SELECT count(*) FROM items WHERE id = kinds.id) AS items
FROM kinds JOIN files ON name = 'queries/' || id || '.sql', pack ORDER BY n;

-- The databases of the period whose accounts the edge cannot list. A removal has
-- the environment only if another environment already had the name.
CREATE TABLE databases_without_accounts AS
WITH added AS (
    SELECT n, said(payload, 'database', 'name') AS name, said(payload, 'database', 'environment') AS environment, said(payload, 'database', 'engine') AS engine
    FROM events WHERE kind = 'database_set'
), removed AS (SELECT n, said(payload, 'name') AS key FROM events, settings WHERE kind = 'database_removed' AND time < period_start)
SELECT DISTINCT name AS database FROM added own
WHERE engine NOT IN ('postgresql', '') AND NOT EXISTS (
    SELECT 1 FROM removed WHERE removed.n > own.n AND (key = environment || '/' || name
        OR key = name AND NOT EXISTS (SELECT 1 FROM added other WHERE other.n < removed.n AND other.name = own.name AND other.environment <> own.environment)))
ORDER BY 1;

-- The databases whose connection counter was not read after the period ended: a late direct connection is not counted yet.
CREATE TABLE uncounted AS
WITH counted AS (SELECT server FROM readings, settings WHERE counted IS NOT NULL AND at >= us(period_end))
SELECT database FROM (SELECT database, environment FROM sessions EXCEPT SELECT database, environment FROM server_counts WHERE server IN counted)
UNION SELECT database FROM servers, settings WHERE first_at < us(period_end) AND server NOT IN counted
ORDER BY 1;

CREATE TABLE tests AS
WITH judged AS (
    SELECT *, CASE WHEN kind = 'review' AND cases > 0 THEN 'manual_review'
                   WHEN items > 0 THEN 'exceptions_noted'
                   WHEN population = 'server_sessions' AND (EXISTS (SELECT 1 FROM uncounted) OR EXISTS (
                       SELECT 1 FROM server_sessions WHERE counter_reset IS NOT FALSE OR counted_by_server < opened_by_edges OR uncertain > 0))
                       THEN 'inconclusive'
                   ELSE iif(cases = 0, 'not_tested', 'no_exceptions') END AS status
    FROM checks WHERE is_run
)
SELECT *,
    CASE status WHEN 'no_exceptions' THEN 'No exceptions noted' WHEN 'inconclusive' THEN 'Inconclusive' WHEN 'not_tested' THEN 'No occurrences'
        WHEN 'exceptions_noted' THEN printf('%,d %s%s noted', items, iif(kind = 'exception', 'exception', 'gap'), iif(items > 1, 's', ''))
        ELSE iif(items = 0, 'Nothing', printf('%,d item%s', items, iif(items > 1, 's', ''))) || ' to review' END AS result,
    CASE WHEN status = 'no_exceptions' THEN 'good' WHEN status = 'exceptions_noted' THEN 'bad'
         WHEN status = 'inconclusive' OR items > 0 THEN 'look' ELSE 'soft' END AS tone
FROM judged ORDER BY n;

-- Management's responses, numbered. One without an item is for all items of its test that have none of their own.
CREATE TABLE responses AS
SELECT key AS n, value ->> 'test' AS id, value ->> 'item' AS item, value ->> 'response' AS response
FROM files, json_each(text, '$.setup.responses') WHERE name = 'manifest.json' AND value ->> 'test' IN (SELECT id FROM kinds WHERE kind <> 'review');
CREATE INDEX responses_by_item ON responses (id, item, n);

-- The user, time, object and response of each item. If several rows match an item, the earliest is used.
CREATE TABLE details AS
WITH candidates (population, test, item, time, user, object) AS (
    SELECT 'statements', NULL, statement_id, time, actor_user,
        'Database ' || database || ': ' || statement_kinds
        || iif(effect = 'forwarded' AND array_has_any(rules, 'observe.hold,observe.refusal'), ', in observe mode', '') || ' (statement ' || statement_id || ')'
    FROM statements WHERE statement_id IN (SELECT item FROM items)
    UNION ALL SELECT 'sessions', NULL, session_id, time, actor_user,
        'Database ' || database || ', from ' || client_address || ' (session ' || session_id || ')' FROM sessions
    UNION ALL SELECT 'access', NULL, actor_user || ' ' || database || '.' || relation_name || '.' || column_name, time, actor_user,
        'Column ' || database || '.' || relation_name || '.' || column_name
    FROM access WHERE effect = 'forwarded' AND operation = 'read' AND tag IS NOT NULL AND masked = FALSE
    UNION ALL SELECT 'connections_refused', NULL, claimed_user, time, claimed_user, 'Database ' || database || ', from ' || client_address
    FROM connections_refused
    UNION ALL SELECT 'record_reads', NULL, reader, time, reader, 'Audit log' FROM record_reads
    UNION ALL SELECT 'approvals', NULL, approval_id, time, actor_user,
        'Request ' || approval_id || coalesce(', approved by ' || nullif(approved_by, ''),
            iif(observe_mode, ', observe mode started by one administrator', ', approved by nobody')) FROM approvals
    UNION ALL SELECT 'approval_uses', NULL, approval_id || ' ' || session_id, uses.used_at, approvals.actor_user,
        'Statement run under request ' || approval_id || ' (session ' || session_id || ')'
    FROM approval_uses uses LEFT JOIN approvals USING (approval_id)
    UNION ALL SELECT 'account_changes', NULL, event_seq || '', time, actor, 'Account ' || subject || ': ' || replace(kind, '_', ' ')
    FROM account_changes WHERE kind <> 'emergency_access'
    UNION ALL SELECT 'account_changes', NULL, event_seq || '', time, actor, 'Group ' || "after" || ', ' || coalesce((
        SELECT CASE WHEN status = 'denied' THEN 'rejected in review' WHEN status <> 'pending' THEN 'reviewed by ' || approved_by END
        FROM approvals WHERE substr(CAST("after" AS BLOB), -length(CAST(approval_id AS BLOB)) - 1) = CAST(' ' || approval_id AS BLOB)
        ORDER BY approval_id LIMIT 1), 'not reviewed')
    FROM account_changes WHERE kind = 'emergency_access'
    UNION ALL SELECT 'rule_changes', NULL, event_seq || '', time, actor, 'Configuration (' || replace(kind, '_', ' ') || '): ' || summary
    FROM rule_changes
    UNION ALL SELECT 'crypto_modules', NULL, modules, time, 'system', 'Reported by the nodes: ' || modules FROM crypto_modules
    UNION ALL SELECT 'refused_commands', NULL, actor || ' ' || command, time, actor, 'Command: ' || command FROM refused_commands
    UNION ALL SELECT 'accounts', id, principal, iif(id GLOB 'leaver-*', left_at, period_end), principal, CASE id
        WHEN 'leaver-disabled' THEN 'Last day ' || last_day || '; account not disabled' || coalesce(' until ' || short(disabled_at), '')
        WHEN 'leaver-silent' THEN printf('Last day %s; later sessions: %d', last_day, sessions_after_leaving)
        WHEN 'dormant' THEN printf('Account unused for %d days', idle_days)
        WHEN 'reviewed' THEN printf('Account not reviewed for %d days', review_age_days)
        ELSE 'Agent account created by ' || added_by END
    FROM (SELECT *, CASE WHEN left_at IS NOT NULL THEN substr(moment(us(left_at) - 1), 1, 10) END AS last_day FROM accounts), settings, kinds
    WHERE population = 'accounts'
    UNION ALL SELECT 'alerts', NULL, number || '', time, subject,
        'Alert ' || number || ' (' || rule || '), ' || coalesce('closed by ' || closed_by || ' on ' || short(closed_at), 'still open') FROM alerts
    UNION ALL SELECT 'detection_days', NULL, day, day || 'T00:00:00.000000', 'System', 'Detection rules (failed runs: ' || failures || ')'
    FROM detection_days
    UNION ALL SELECT 'review_items', NULL, review || ' ' || principal || ' ' || group_name, due_at, principal,
        'Group ' || group_name || ' in review ' || review || ', '
        || coalesce('closed on ' || short(closed_at), iif(decision IS NULL, 'not decided', 'removal still pending')) FROM review_items
    UNION ALL SELECT 'deployments', NULL, approval_id, time, actor_user, 'Deployment ' || approval_id || ': ' || summary FROM deployments
    UNION ALL SELECT 'streams', NULL, source, period_end, 'System', 'Audit log of ' || source FROM streams, settings
    UNION ALL SELECT 'server_sessions', NULL, database || ' ' || day, max(day || 'T00:00:00.000000', period_start), '',
        'Database ' || database || '; see its server log for that day' FROM server_sessions, settings
    UNION ALL SELECT 'server_roles', NULL, database || ' ' || role, period_end, role, 'Login role on database ' || database
    FROM server_roles, settings
), ranked AS (
    SELECT items.id, items.n, item, time, coalesce(nullif(user, ''), 'Unidentified') AS user, object,
        row_number() OVER (PARTITION BY items.id, items.n ORDER BY time, coalesce(nullif(user, ''), 'Unidentified'), object) AS rank
    FROM candidates JOIN items USING (item) JOIN kinds ON kinds.id = items.id
    WHERE kinds.population = candidates.population AND coalesce(test, items.id) = items.id
)
SELECT ranked.id, ranked.n, time, user, object, responses.n AS response_n, response
FROM ranked LEFT JOIN responses ON responses.rowid = coalesce(
    (SELECT min(rowid) FROM responses WHERE id = ranked.id AND item = ranked.item), (SELECT min(rowid) FROM responses WHERE id = ranked.id AND item = ''))
WHERE rank = 1 ORDER BY ranked.id, ranked.n;

CREATE TABLE tests_not_run AS
SELECT id, title, 'No termination list was provided' AS reason, 'HR system; export again with --leavers FILE' AS other_system
FROM checks WHERE NOT is_run ORDER BY n;

-- The framework, with its in-scope and out-of-scope controls.
CREATE TABLE framework AS
SELECT value ->> 'title' AS title, value AS json FROM files, json_each(text), pack WHERE name = 'documents/controls.json' AND key = framework;

CREATE TABLE controls AS
SELECT value ->> 'id' AS id, coalesce(value ->> 'title', '') AS title, value ->> 'question' AS question, value -> 'tests' AS tests,
    coalesce(value ->> 'limit', '') AS "limit", coalesce(value -> 'objectives', '[]') AS objectives, coalesce(value ->> 'unaddressed', 0) AS unaddressed
FROM framework, json_each(framework.json, '$.covered');

CREATE TABLE control_tests AS SELECT controls.id AS control, value AS id FROM controls, json_each(tests) ORDER BY controls.rowid, key;

CREATE TABLE other_controls AS
SELECT value ->> 'id' AS id, coalesce(value ->> 'reason', '') AS reason, coalesce(value ->> 'other_system', '') AS other_system
FROM framework, json_each(framework.json, '$.not_shown');

-- The reasons that the audit log may be incomplete.
CREATE TABLE incomplete AS
SELECT printf('administrative events %d to %d are missing, so some accounts, gateways and approvals may be unknown',
              before + 1, max(event_seq - 1, 0)) AS words
FROM (SELECT * FROM events_missing ORDER BY event_seq LIMIT 1)
UNION ALL
SELECT 'the audit log only starts at ' || short(earliest)
FROM (SELECT min(earliest) AS earliest FROM sources WHERE is_from_the_begin), settings WHERE earliest > period_start
UNION ALL
SELECT CASE id WHEN 'nothing-lost' THEN 'audit records were lost'
               WHEN 'nothing-late' THEN 'a gateway has not reported since the period ended'
               WHEN 'outcome-known' THEN 'some statements have no recorded outcome'
               WHEN 'nobody-went-around' THEN 'connections bypassed Writ'
               ELSE 'connection counts could not be reconciled' END
    || ' (' || iif(id = 'outcome-known', items, names || iif(items > 3, ', …', '')) || ')'
FROM (SELECT *, (SELECT group_concat(item, ', ') FROM items WHERE id = tests.id AND n <= 3) AS names FROM tests)
WHERE kind = 'completeness' AND items > 0
UNION ALL
SELECT printf('some connections started while a counter was being read and could not be reconciled (%d)', uncertain)
FROM (SELECT sum(uncertain) AS uncertain FROM server_sessions WHERE counter_reset = FALSE AND counted_by_server >= opened_by_edges) WHERE uncertain > 0
UNION ALL
SELECT 'a connection counter has not been read since the period ended (' || names || iif(total > 3, ', …', '') || ')'
FROM (SELECT group_concat(database, ', ') FILTER (WHERE rowid <= 3) AS names, count(*) AS total FROM uncounted) WHERE total > 0
UNION ALL
SELECT 'database accounts were not tested for MySQL (' || names || iif(total > 3, ', …', '') || ')'
FROM (SELECT group_concat(database, ', ') FILTER (WHERE rowid <= 3) AS names, count(*) AS total FROM databases_without_accounts) WHERE total > 0;

-- Counts of redacted records.
CREATE TABLE not_proven AS
WITH called (what, one, many) AS (VALUES
    ('approval_requested', 'approval request', 'approval requests'),
    ('password_set', 'password change', 'password changes'),
    ('database_set', 'database configuration change', 'database configuration changes'))
SELECT count, printf('%d %s', count, iif(count = 1, one, many)) AS words FROM called CROSS JOIN counts USING (what);

-- People on the termination list who have no account, as spelled in their latest entry.
CREATE TABLE unknown_leavers AS
SELECT written FROM (
    SELECT *, row_number() OVER (PARTITION BY person ORDER BY left_at DESC, leavers.rowid) AS n FROM leavers, settings WHERE left_at < period_end
)
WHERE n = 1 AND person NOT IN (SELECT person(principal) FROM accounts) ORDER BY person;

INSERT INTO documents SELECT 'results.json', pretty(json_object(
    'mismatches', json_array(),
    'incomplete', (SELECT json_group_array(words) FROM incomplete),
    'not_proven', (SELECT json_group_array(words) FROM not_proven),
    'tests', (SELECT json_group_array(json_object(
        'id', id, 'kind', kind, 'title', title, 'finding', finding, 'population', population, 'status', status, 'cases', cases,
        'items', (SELECT json_group_array(item) FROM items WHERE id = tests.id),
        'details', (SELECT json_group_array(json_object('time', time, 'user', user, 'object', object, 'response', response))
                    FROM details WHERE id = tests.id)))
        FROM tests),
    'not_shown', (SELECT json_group_array(json_object('id', id, 'title', title, 'reason', reason, 'other_system', other_system)) FROM tests_not_run),
    'leavers_without_account', (SELECT json_group_array(written) FROM unknown_leavers))), NULL;
