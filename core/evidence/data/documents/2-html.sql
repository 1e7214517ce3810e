-- report.html, byte for byte. `page` holds the body, one row per fragment.
CREATE TABLE page (html);

INSERT INTO page
SELECT '<h1>' || title || '</h1>' FROM title
UNION ALL SELECT CASE WHEN word IN ('', 'Conclusion')
    THEN iif(word = '', '', '</dl>' || char(10) || '<h2>Conclusion</h2>' || char(10))
        || '<p class="lead">' || html || '</p>' || char(10) || '<dl class="facts">'
    ELSE '<dt>' || word || '</dt><dd>' || html || '</dd>' END FROM first_lines
UNION ALL SELECT '</dl>';

-- The first twenty items of each test, as one table for exceptions and gaps and one for review items.
CREATE TABLE item_tables AS
SELECT is_review, '<table>
<tr><th>Finding</th><th>User</th><th>Time (UTC)</th><th>Object</th></tr>
' || group_concat('<tr><td>' || finding || '</td><td>' || user || '</td><td>' || time || '</td><td>' || object || '</td></tr>' || char(10), '')
    || '</table>' AS html
FROM (
    SELECT kind = 'review' AS is_review, finding, iif(details.n <= 20, shown(CAST(user AS BLOB), 120), '') AS user,
        iif(details.n <= 20, short(time), '') AS time,
        iif(details.n <= 20, shown(CAST(object AS BLOB), 120), printf('%,d more in results.json', items - 20)) AS object
    FROM tests JOIN details USING (id) WHERE details.n <= 21 ORDER BY is_review, kind = 'completeness', tests.n, details.n
)
GROUP BY is_review;

CREATE TABLE test_tables AS
SELECT kind, '<table>
<tr><th>Test performed</th><th>Population</th><th>Result</th></tr>
' || group_concat(printf('<tr id="%s"><td><b>%s</b><small>%s</small><small>Test ID: %s</small></td><td>%,d<small>%s</small></td>'
        || '<td><span class="%s">%s</span><small><a href="queries/%s.sql">SQL</a></small></td></tr>' || char(10),
        id, title, procedure, id, cases, unit, tone, result, id), '') || '</table>' AS html
FROM (SELECT * FROM tests ORDER BY kind, n) GROUP BY kind;

INSERT INTO page
SELECT '<h2 class="page">1. Exceptions and gaps noted</h2>
<p><span class="soft">Each entry needs a response from management. The time is that of the event, or else the deadline that was missed or '
    || 'the end of the period.</span></p>'
UNION ALL SELECT coalesce((SELECT html FROM item_tables WHERE NOT is_review), '<p>No items.</p>')
UNION ALL SELECT '<p><b>Management''s responses</b></p>
<table>
<tr><th>Response to</th><th>Response</th></tr>
' || html || '</table>'
FROM (SELECT group_concat(html, '') AS html FROM (
    SELECT '<tr><td>' || finding || '<small>' || iif(count(*) = 1, shown(CAST(user AS BLOB), 120) || ', ' || short(time), printf('%,d entries', count(*)))
        || '</small></td><td>' || shown(CAST(response AS BLOB), NULL) || '</td></tr>' || char(10) AS html
    FROM details JOIN tests USING (id) WHERE response IS NOT NULL GROUP BY response_n ORDER BY response_n
)) WHERE html IS NOT NULL
UNION ALL SELECT '<h2>2. Tests of controls</h2>
<p><span class="soft">Each test covers its whole population; no sampling was used. A test with no occurrences is not a pass.</span></p>'
UNION ALL SELECT html FROM test_tables WHERE kind = 'exception'
UNION ALL SELECT '<h2>3. Completeness of the audit log</h2>
<p><span class="soft">A gap or an inconclusive result here limits the reliance that can be placed on every other test.</span></p>'
UNION ALL SELECT html FROM test_tables WHERE kind = 'completeness'
UNION ALL SELECT '<h2>4. Items for manual review</h2>
<p><span class="soft">A reviewer must decide whether these activities were appropriate. Repeated activity is listed once, at its first '
    || 'occurrence.</span></p>'
UNION ALL SELECT html FROM test_tables WHERE kind = 'review'
UNION ALL SELECT '<p><b>Items to review</b></p>'
UNION ALL SELECT coalesce((SELECT html FROM item_tables WHERE is_review), '<p>No items.</p>')
UNION ALL SELECT '<p>People on the termination list who have no account in Writ: ' || names
    || iif(total > 20, printf(', %,d more in results.json', total - 20), '') || '</p>'
FROM (SELECT group_concat(shown(CAST(written AS BLOB), 120), ', ') FILTER (WHERE rowid <= 20) AS names, count(*) AS total FROM unknown_leavers)
WHERE total > 0;

INSERT INTO page
SELECT printf('<h2>5. Mapping to %s</h2>
<p><span class="soft">The results support an assessment of each control but do not replace it. They apply only to databases accessed through Writ.</span></p>
<table>
<tr><th>Control</th><th>Objective for database access</th><th>Tests</th></tr>', title) FROM framework
UNION ALL
SELECT printf('<tr><td><b>%s</b>%s</td><td>%s%s%s</td><td>%s</td></tr>', id, '<small>' || shown(nullif(title, ''), NULL) || '</small>',
    shown(question, NULL), '<small>Limitation: ' || shown(nullif("limit", ''), NULL) || '</small>',
    (SELECT '<small>Objectives: ' || count(*) || ' of ' || (count(*) + unaddressed) || ' (' || group_concat(value, ', ') || ')</small>'
     FROM json_each(objectives)),
    (SELECT group_concat('<small>' || iif(result IS NULL, (SELECT title FROM tests_not_run WHERE id = control_tests.id) || ': Not tested',
                         printf('<a href="#%s">%s</a>: <span class="%s">%s</span>', id, tests.title, tone, result)) || '</small>', '')
     FROM control_tests LEFT JOIN tests USING (id) WHERE control = controls.id))
FROM controls
UNION ALL SELECT '</table>
<h2>6. Not covered by this report</h2>
<table>
<tr><th>Item</th><th>Reason</th><th>Source of evidence</th></tr>'
UNION ALL
SELECT printf('<tr><td>%s</td><td>%s</td><td>%s</td></tr>', shown(title, NULL), shown(reason, NULL), shown(other_system, NULL))
FROM (
    SELECT title, reason, other_system FROM tests_not_run
    UNION ALL SELECT * FROM other_controls WHERE reason <> ''
    UNION ALL SELECT group_concat(id, ', '), 'Not related to database access', 'Other systems'
    FROM other_controls WHERE reason = '' GROUP BY reason
);

INSERT INTO page
SELECT printf('</table>
<h2>7. Thresholds</h2>
<table>
<tr><td>Maximum inactivity before an account is dormant</td><td>%s days</td></tr>
<tr><td>Deadline for disabling a terminated user</td><td>%s hours</td></tr>
<tr><td>Access review interval</td><td>%s days</td></tr>
<tr><td>Deadline for closing an alert</td><td>%s days</td></tr>
<tr><td>Failed logins per user name and hour that are listed for review</td><td>%s</td></tr>
<tr><td>Rows per statement that count as bulk retrieval</td><td>%s</td></tr>
<tr><td>Statements that started before this time must have an outcome</td><td>%s</td></tr>
</table>
<p><span class="soft">The preparer chose these thresholds. Compare them with the written policy.</span></p>
<h2>8. How to verify this report</h2>', dormant_days, leaver_hours, review_days, alert_days, refused_burst, bulk_rows, short(outcome_before))
FROM settings
UNION ALL
SELECT printf('<p>The records are verified against checkpoint %d of audit log <code>%s</code>: %,d records, Merkle root <code>%s</code>, signed '
    || 'with key <code>%s</code>. Verified in full: %,d records. Verified without SQL text: %,d. Redacted, so that only their existence is '
    || 'verified: %,d. This pack %s SQL text and parameter values. The report is not signed. The first command below re-creates the HTML, the '
    || 'PDF and the workbook from the records; the second re-creates only the HTML. '
    || 'The organization, system, preparer, thresholds, termination list and responses are stated by the preparer.</p>',
    number, shown(CAST(lake AS BLOB), NULL), size, root, shown(CAST(key AS BLOB), NULL), whole, bare, partial,
    iif(with_text, 'includes', 'does not include'))
FROM checkpoints, sizes, pack WHERE place = 'last'
UNION ALL
SELECT printf('<pre>writ evidence verify DIR --key checkpoint.pub
python3 verify-evidence.py DIR --key checkpoint.pub
duckdb -init queries/load.sql</pre>
<p>Obtain <code>verify-evidence.py</code> from the Writ project, not from the preparer; its SHA-256 is <code>%s</code>. Obtain the public key '
    || 'from the organization through a separate channel.</p>
<p><span class="soft">Generated %s by %s.</span></p>',
    -- Copied from the report, because a later version of the script may accept the same SQL.
    replaced(text, '(?s).*its SHA-256 is <code>([0-9a-f]{64})<.*|.+', '\1'), short(exported_at), shown(writ_version, NULL))
FROM pack, files WHERE name = 'report.html';

INSERT INTO documents
SELECT 'report.html', printf('<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>%s</title>
<style>
%s</style>
', title, text) || (SELECT group_concat(html || char(10), '') FROM page), NULL
FROM title, files WHERE name = 'documents/report.css';
