-- report.html, byte for byte. `page` has what a reader sees of it, a row for each part.
CREATE TABLE page (html);

INSERT INTO page
SELECT '<h1>' || title || '</h1>' FROM title
UNION ALL SELECT '<p class="lead">' || html || '</p>' || char(10) || '<dl class="facts">' FROM first_lines WHERE word = ''
UNION ALL SELECT '<dt>' || word || '</dt><dd>' || html || '</dd>' FROM first_lines WHERE word <> ''
UNION ALL SELECT '</dl>';

-- The first twenty of each list, with the dates that they have. That of leavers without an account has no id.
CREATE TABLE listed AS
SELECT id, group_concat('<code>' || shown(CAST(item AS BLOB), 120) || '</code>' || coalesce('<span class="soft"> (' || date || ')</span>', ''),
                        '<span class="soft"> · </span>')
    || iif(items > 20, printf('<span class="soft"> and %,d more in results.json</span>', items - 20), '') AS html
FROM (
    SELECT id, item, items, CASE population
        WHEN 'statements' THEN (SELECT short(min(time)) FROM statements WHERE statement_id = item)
        WHEN 'sessions' THEN (SELECT short(min(time)) FROM sessions WHERE session_id = item)
        WHEN 'approvals' THEN (SELECT 'asked ' || short(time) FROM approvals WHERE approval_id = item)
        WHEN 'account_changes' THEN (SELECT short(min(time)) FROM account_changes WHERE event_seq = item + 0)
        WHEN 'rule_changes' THEN (SELECT short(min(time)) FROM rule_changes WHERE event_seq = item + 0)
        WHEN 'accounts' THEN (SELECT 'counts as gone from ' || short(left_at) FROM accounts WHERE principal = item AND tests.id GLOB 'leaver-*')
        END AS date
    FROM tests CROSS JOIN items USING (id) WHERE items.n <= 20
    UNION ALL
    SELECT '', written, (SELECT count(*) FROM unknown_leavers), NULL FROM unknown_leavers WHERE rowid <= 20
)
GROUP BY id;

WITH sections (kind, title, about) AS (VALUES
    ('completeness', 'Is anything missing?', 'What is found here limits all that follows.'),
    ('exception', 'Exceptions', 'Every row was tested, none was sampled. Each exception is to be explained.'),
    ('review', 'To be judged by a person', 'Whether these are right is not for a program to say.'))
INSERT INTO page
SELECT printf('<h2>%s</h2>
<p><span class="soft">%s</span></p>
<table>
<tr><th>Question</th><th>Looked at</th><th>Result</th></tr>
%s</table>', title, about, (
    SELECT group_concat(printf('<tr id="%s"><td>%s<span class="soft"> (%s)</span>%s</td><td>%,d<small>in %s</small></td>'
        || '<td><span class="%s">%s</span><small><a href="queries/%s.sql">SQL</a></small></td></tr>' || char(10),
        id, shown(question, NULL), id, (SELECT '<small>' || html || '</small>' FROM listed WHERE id = tests.id),
        cases, population, tone, result, id), '')
    FROM tests WHERE kind = sections.kind))
FROM sections
UNION ALL SELECT '<p>People on the list of leavers without an account in Writ: ' || html || '</p>' FROM listed WHERE id = '';

INSERT INTO page
SELECT printf('<h2>What this says about %s</h2>
<p><span class="soft">These results are evidence for a control, not a verdict on it. They hold for databases behind Writ alone.</span></p>
<table>
<tr><th>Control</th><th>What it comes to here</th><th>Tests</th></tr>', title) FROM framework
UNION ALL
SELECT printf('<tr><td><b>%s</b>%s</td><td>%s%s%s</td><td>%s</td></tr>', id, '<small>' || shown(nullif(title, ''), NULL) || '</small>',
    shown(question, NULL), '<small>Limit: ' || shown(nullif("limit", ''), NULL) || '</small>',
    (SELECT '<small>Objectives: ' || count(*) || ' of ' || (count(*) + others) || ' (' || group_concat(value, ', ') || ')</small>'
     FROM json_each(objectives)),
    (SELECT group_concat('<small>' || iif(result IS NULL, id || ': <span class="soft">not shown</span>',
                         printf('<a href="#%s">%s</a>: <span class="%s">%s</span>', id, id, tone, result)) || '</small>', '')
     FROM control_tests LEFT JOIN tests USING (id) WHERE control = controls.id))
FROM controls
UNION ALL SELECT '</table>
<h2>What is not shown, and where it is</h2>
<table>
<tr><th>What</th><th>Why</th><th>Evidence is in</th></tr>'
UNION ALL
SELECT printf('<tr><td>%s</td><td>%s</td><td>%s</td></tr>', shown(question, NULL), shown(why, NULL), shown(elsewhere, NULL))
FROM (
    SELECT question, why, elsewhere FROM tests_not_run
    UNION ALL SELECT * FROM other_controls WHERE why <> ''
    UNION ALL SELECT group_concat(id, ', '), 'access to databases says nothing about them', 'other systems'
    FROM other_controls WHERE why = '' GROUP BY why
);

INSERT INTO page
SELECT printf('</table>
<h2>What was counted as too long, too late and too much</h2>
<table>
<tr><td>An account is dormant without a session for more than</td><td>%s days</td></tr>
<tr><td>A leaver''s account is shut within</td><td>%s hours</td></tr>
<tr><td>Each account is reviewed at least every</td><td>%s days</td></tr>
<tr><td>Refused connections of one name within an hour</td><td>%s</td></tr>
<tr><td>Rows at once</td><td>%s</td></tr>
<tr><td>Statements from before this should have ended</td><td>%s</td></tr>
</table>
<p><span class="soft">These limits are the organisation''s. Compare them with its policy.</span></p>
<h2>Check it yourself</h2>', dormant_days, leaver_hours, review_days, refused_burst, bulk_rows, short(outcome_before)) FROM settings
UNION ALL
SELECT printf('<p>The records are held against checkpoint %d of the lake <code>%s</code>: %,d records, root <code>%s</code>, signed with key '
    || '<code>%s</code>. %,d records are here byte for byte and %,d without texts and values, and what they say is proven%s. Texts of statements '
    || 'and their values are %sin it. Everything else is made of the records, and can be made again; it has no signature of its own.</p>',
    number, shown(CAST(lake AS BLOB), NULL), size, root, shown(CAST(key AS BLOB), NULL), whole, bare,
    iif(partial > 0, printf('; %,d lack another part: that they are there is proven, and not what they say', partial), ''),
    iif(with_text, '', 'not '))
FROM checkpoints, sizes, pack WHERE place = 'last'
UNION ALL
SELECT printf('<pre>writ evidence verify DIR --key checkpoint.pub
python3 verify-evidence.py DIR --key checkpoint.pub
duckdb -init queries/load.sql</pre>
<p>Take <code>verify-evidence.py</code> from the project, not from whoever gave you this; its SHA-256 is <code>%s</code>. Take the key from the '
    || 'organisation by another way than this pack, and compare it with the one you noted before.</p>
<p><span class="soft">Made %s by %s.</span></p>',
    -- Taken as it stands: a later script may know the same SQL.
    replaced(text, '(?s).*its SHA-256 is <code>([0-9a-f]{64})<.*|.+', '\1'), short(made_at), shown(made_by, NULL))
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
