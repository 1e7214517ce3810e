-- The first lines of the report, in pieces of one tone each. Those without a word are its first sentence.
CREATE TABLE pieces (word, tone, text);

CREATE TABLE sizes AS
SELECT (SELECT count(*) FROM accounts) AS accounts, (SELECT count(*) FROM sessions) AS sessions, (SELECT count(*) FROM statements) AS statements,
    (SELECT count(*) FROM streams) AS streams, (SELECT coalesce(sum(count), 0) FROM not_proven) AS partial,
    (SELECT coalesce(sum(count), 0) FROM counts WHERE what = 'whole') AS whole,
    (SELECT coalesce(sum(count), 0) FROM counts WHERE what = 'bare') AS bare,
    (SELECT sum(iif(place = 'last', size, -size)) FROM checkpoints) AS records;

WITH told AS (
    SELECT count(*) AS days, sum(counted_by_server) AS counted, sum(opened_by_edges) AS through, sum(unsure) AS unsure
    FROM server_sessions WHERE counter_reset = FALSE AND counted_by_server >= opened_by_edges
), days AS (
    SELECT id, (SELECT group_concat(item, ', ') FROM items WHERE id = tests.id AND n <= 5) || iif(items > 5, printf(' and %d more', items - 5), '')
        AS named FROM tests WHERE items > 0
), untold AS (
    SELECT named FROM days, told WHERE id = 'server-count-usable' AND days > 0
)
INSERT INTO pieces
SELECT '', 'bad', 'Whether anybody reached a database without Writ cannot be told: no server''s own count of sessions can be compared.'
FROM told WHERE days = 0
UNION ALL SELECT '', iif(counted = through, iif(unsure > 0, 'look', 'good'), 'bad'),
    printf('The databases counted %,d sessions, %,d came through Writ', counted, through)
FROM told WHERE days > 0
UNION ALL SELECT '', NULL, '.' || coalesce((SELECT ' The others went around it (database, day): ' || named || '.' FROM days
                                            WHERE id = 'nobody-went-around'), '') FROM told WHERE days > 0
UNION ALL SELECT '', NULL, printf(' Not sure: %,d, opened while the count was read; so many could have gone around unseen.', unsure)
FROM told WHERE unsure > 0
UNION ALL SELECT '', 'bad', ' It cannot be told for ' || named FROM untold
UNION ALL SELECT '', NULL, ': a counter was reset or fell, nobody counted, or a pooler is between.' FROM untold;

INSERT INTO pieces SELECT 'Period', NULL, period || ', the end excluded (UTC)' FROM pack;

WITH databases AS (SELECT DISTINCT database FROM sessions WHERE database <> '' ORDER BY database)
INSERT INTO pieces
SELECT 'Scope', NULL, printf('databases %s%s; %,d %s, %,d %s, %,d %s',
    coalesce((SELECT group_concat(substr(database, 1, 120) || iif(length(database) > 120, '…', ''), ', ') FROM (SELECT * FROM databases LIMIT 6)),
             'none'),
    (SELECT iif(count(*) > 6, printf(' and %d more', count(*) - 6), '') FROM databases), accounts, iif(accounts = 1, 'account', 'accounts'),
    sessions, iif(sessions = 1, 'session of a client', 'sessions of clients'), statements, iif(statements = 1, 'statement', 'statements'))
FROM sizes;

WITH whole AS (
    SELECT *, (SELECT group_concat(words, '; ') FROM incomplete) AS missing, printf('%,d source%s', streams, iif(streams = 1, '', 's')) AS sources
    FROM sizes
)
INSERT INTO pieces
SELECT 'Complete', iif(missing IS NULL, 'good', 'bad'), iif(missing IS NULL, 'Yes', 'Not fully') FROM whole
UNION ALL SELECT 'Complete', NULL, iif(missing IS NULL, printf(': all %,d records that %s wrote are here, none is missing', records, sources),
                                       ': ' || missing || printf('. Otherwise all %,d records of %s are here', records, sources)) FROM whole
UNION ALL SELECT 'Complete', NULL, '; ' FROM whole WHERE partial > 0
UNION ALL SELECT 'Complete', 'look', printf('%,d on trust', partial) FROM whole WHERE partial > 0;

WITH exceptions AS (
    SELECT sum(items) AS items, sum(items > 0) AS failed, sum(cases > 0) AS tried, sum(cases = 0) AS idle FROM tests WHERE kind = 'exception'
)
INSERT INTO pieces
SELECT 'Exceptions', iif(items = 0, 'good', 'bad'), iif(items = 0, 'none', printf('%,d', items)) FROM exceptions WHERE items + tried > 0
UNION ALL SELECT 'Exceptions', NULL, CASE WHEN items > 0 THEN printf(', found by %d of %d tests', failed, tried)
                                          WHEN tried > 0 THEN printf(' in %d test%s', tried, iif(tried = 1, '', 's'))
                                          ELSE 'not told' END FROM exceptions
UNION ALL SELECT 'Exceptions', NULL, printf('; for %d test%s there was no case, which is no pass', idle, iif(idle = 1, '', 's'))
FROM exceptions WHERE idle > 0;

INSERT INTO pieces
SELECT 'Not shown', NULL, question || ' (' || why || '). ' FROM tests_not_run
UNION ALL SELECT 'Not shown', NULL, printf('Access to databases says nothing about the controls %s%s; a table below says where to look',
    group_concat(id, ', ') FILTER (WHERE rowid <= 9), iif(count(*) > 9, printf(' and %d more', count(*) - 9), '')) FROM other_controls
UNION ALL SELECT 'To be judged', NULL, printf('%d list%s for a person to read: neither pass nor fail', count(*), iif(count(*) = 1, '', 's'))
FROM tests WHERE kind = 'review' AND items > 0
UNION ALL SELECT 'On trust', 'look', 'Not proven' FROM sizes WHERE partial > 0
UNION ALL SELECT 'On trust', NULL, ': ' || (SELECT group_concat(words, '; ') FROM not_proven)
    || '. A part of these records was left out. That there is a record in each one''s place is proven; its kind and what it says are the word of '
    || 'whoever exported this pack.' || iif(with_text, '', ' A pack made --with-text leaves out less.') FROM sizes, pack WHERE partial > 0
UNION ALL SELECT 'Erased', 'look', printf('Records without their texts and values: %,d', bare) FROM sizes, pack WHERE with_text AND bare > 0
UNION ALL SELECT 'Erased', NULL, '. The lake''s table `erasures` says by which orders; that whoever exported this pack left out no others is not '
    || 'proven here.' FROM sizes, pack WHERE with_text AND bare > 0;

CREATE TABLE first_lines AS
SELECT word, group_concat(text, '') AS text,
    group_concat(iif(tone IS NULL, html, '<span class="' || tone || '">' || html || '</span>'), '') AS html
FROM (SELECT rowid AS n, *, shown(CAST(text AS BLOB), NULL) AS html FROM pieces)
GROUP BY word ORDER BY min(n);

CREATE VIEW title AS SELECT 'Access to databases: evidence for ' || title AS title FROM framework;
