-- Page 1 of the report, as styled spans. `word` is the label; the introduction has none.
CREATE TABLE pieces (word, tone, text);

CREATE TABLE sizes AS
SELECT (SELECT count(*) FROM accounts) AS accounts, (SELECT count(*) FROM sessions) AS sessions, (SELECT count(*) FROM statements) AS statements,
    (SELECT count(*) FROM streams) AS streams, (SELECT coalesce(sum(count), 0) FROM not_proven) AS partial,
    (SELECT coalesce(sum(count), 0) FROM counts WHERE what = 'whole') AS whole,
    (SELECT coalesce(sum(count), 0) FROM counts WHERE what = 'bare') AS bare,
    (SELECT sum(iif(place = 'last', size, -size)) FROM checkpoints) AS records;

INSERT INTO pieces
SELECT '', NULL, 'This report tests the controls over access to the databases in scope. It was generated from the audit log of Writ, a gateway '
    || 'that authorizes and records each database statement. It is evidence for an audit, not an auditor''s opinion.'
UNION ALL SELECT 'Organization', NULL, coalesce(organization, 'Not stated') FROM pack
UNION ALL SELECT 'System', NULL, coalesce(system, 'Databases accessed through Writ') FROM pack
UNION ALL SELECT 'Period', NULL, period || ' (UTC, end exclusive)' FROM pack;

WITH databases AS (SELECT database FROM sessions UNION SELECT database FROM server_sessions EXCEPT SELECT '' ORDER BY 1)
INSERT INTO pieces
SELECT 'Scope', NULL, printf('Databases: %s%s. Activity: %,d account%s, %,d client session%s, %,d SQL statement%s.',
    coalesce((SELECT group_concat(substr(database, 1, 120) || iif(length(database) > 120, '…', ''), ', ') FROM (SELECT * FROM databases LIMIT 6)),
             'none'),
    (SELECT iif(count(*) > 6, printf(' and %d more', count(*) - 6), '') FROM databases), accounts, iif(accounts = 1, '', 's'),
    sessions, iif(sessions = 1, '', 's'), statements, iif(statements = 1, '', 's'))
FROM sizes
UNION ALL SELECT 'Prepared by', NULL, coalesce(preparer, 'Not stated') || ', on ' || substr(exported_at, 1, 10) FROM pack;

CREATE TABLE overall AS
SELECT sum(items) AS items, sum(items > 0) AS failed, sum(cases > 0) AS tested, sum(cases = 0) AS empty,
    sum(status = 'no_exceptions') AS passed, group_concat(finding || ' (' || items || ')', '; ') FILTER (WHERE items > 0) AS list,
    (SELECT count(response) FROM details JOIN kinds USING (id) WHERE kind = 'exception') AS answered,
    (SELECT group_concat(words, '; ') FROM incomplete) AS gaps
FROM tests WHERE kind = 'exception';

INSERT INTO pieces
SELECT 'Conclusion', CASE WHEN failed > 0 THEN 'bad' WHEN tested > 0 AND gaps IS NULL THEN 'good' ELSE 'look' END,
    CASE WHEN failed > 0 THEN 'Exceptions noted.' WHEN tested = 0 THEN 'No conclusion.' WHEN gaps IS NULL THEN 'No exceptions noted.'
         ELSE 'Qualified: the evidence is incomplete.' END FROM overall
UNION ALL SELECT 'Conclusion', NULL, printf(' %s. %s',
    iif(items = 0 AND tested = 0, 'No control test had occurrences to test',
        printf('%d of %d control test%s passed', passed, tested, iif(tested = 1, '', 's'))
        || iif(items = 0, '', printf(', and %d failed with %,d exception%s', failed, items, iif(items = 1, '', 's')))),
    iif(gaps IS NULL, 'No gaps were found in the audit log.', 'The audit log may not cover all database activity; see Completeness below.'))
FROM overall
UNION ALL SELECT 'Exceptions', NULL,
    coalesce(list || printf('. Section 1 has the details. Management has responded to %,d of %,d.', answered, items), 'None.')
FROM overall
UNION ALL SELECT 'Completeness', iif(gaps IS NULL, 'good', 'bad'), iif(gaps IS NULL, 'Complete', 'Incomplete') FROM overall
UNION ALL SELECT 'Completeness', NULL, coalesce(': ' || gaps, '')
    || printf('. Signed checkpoints cover %,d audit records from %,d source%s.', records, streams, iif(streams = 1, '', 's')) FROM overall, sizes
UNION ALL SELECT 'Direct access', tone, result FROM tests WHERE id = 'nobody-went-around'
UNION ALL SELECT 'Direct access', NULL, iif(count(*) = 0, ' in the test for connections that bypassed Writ. No day could be reconciled.',
    printf(' in the test for connections that bypassed Writ. On reconciled days, the databases counted %,d connections and Writ opened %,d.',
           sum(counted_by_server), sum(opened_by_edges)))
FROM server_sessions WHERE counter_reset = FALSE AND counted_by_server >= opened_by_edges
UNION ALL SELECT 'Manual review', NULL, printf('%,d %s a reviewer''s judgment (section 4). These are not exceptions.', sum(items),
    iif(sum(items) = 1, 'item needs', 'items need')) FROM tests WHERE kind = 'review'
UNION ALL SELECT 'Not tested', NULL,
    trim(iif(empty > 0, printf('%d control test%s had no occurrences to test in the period.', empty, iif(empty = 1, '', 's')), '')
         || iif(has_leavers, '', ' Access removal was not tested: no termination list was provided.'))
FROM overall, pack WHERE empty > 0 OR NOT has_leavers
UNION ALL SELECT 'Out of scope', NULL, printf('Controls %s%s need evidence from other systems (section 6).',
    group_concat(id, ', ') FILTER (WHERE rowid <= 9), iif(count(*) > 9, printf(' and %d more', count(*) - 9), '')) FROM other_controls
UNION ALL SELECT 'Unverified', 'look', 'Redacted records' FROM sizes WHERE partial > 0
UNION ALL SELECT 'Unverified', NULL, ': ' || (SELECT group_concat(words, '; ') FROM not_proven)
    || '. Sensitive fields were removed from these records on export. Their existence is verified; their type and content rely on the preparer.'
FROM sizes WHERE partial > 0
UNION ALL SELECT 'Erased', 'look', printf('Records without SQL text and values: %,d', bare) FROM sizes, pack WHERE with_text AND bare > 0
UNION ALL SELECT 'Erased', NULL, '. Compare this number with the erasure orders in the audit log (table `erasures`); this report does not verify it.'
FROM sizes, pack WHERE with_text AND bare > 0;

CREATE TABLE first_lines AS
SELECT word, group_concat(text, '') AS text,
    group_concat(iif(tone IS NULL, html, '<span class="' || tone || '">' || html || '</span>'), '') AS html
FROM (SELECT rowid AS n, *, shown(CAST(text AS BLOB), NULL) AS html FROM pieces)
GROUP BY word ORDER BY min(n);

CREATE VIEW title AS SELECT 'Database Access Evidence Report: ' || title AS title FROM framework;
