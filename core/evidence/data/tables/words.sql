-- What the report and results.json have to say by these tables: the script looks for each of `words` in `files`, one after the other. Signs
-- between words do not count.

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

CREATE VIEW tests AS
SELECT kinds.rowid AS number, id, kind, population, cases, items,
       CASE WHEN items = 0 AND cases = 0 THEN 'no case'
            WHEN kind = 'review' THEN iif(items = 0, 'nothing', printf('%,d', items)) || ' to judge'
            WHEN kind = 'exception' THEN iif(items = 0, 'no', printf('%,d', items)) || iif(items > 1, ' exceptions', ' exception')
            ELSE iif(items = 0, 'yes', printf('no: %,d', items)) END AS result
FROM kinds JOIN results USING (id);

-- Why the period is not complete; no row: it is.
CREATE VIEW incomplete (number, words) AS
SELECT -1, 'are not known: the lake has them no more' WHERE EXISTS (SELECT 1 FROM events_missing)
UNION ALL SELECT 0, 'records begin on' FROM settings WHERE period_start < (SELECT min(earliest) FROM sources WHERE is_from_the_begin)
UNION ALL SELECT number, CASE id WHEN 'nothing-lost' THEN 'records were lost by'
                                 WHEN 'nothing-late' THEN 'nothing came from'
                                 WHEN 'outcome-known' THEN 'of ' || items || ' statements it is not known how they ended'
                                 WHEN 'nobody-went-around' THEN 'sessions went around Writ'
                                 ELSE 'whether any went around Writ cannot be told' END
FROM tests WHERE kind = 'completeness' AND items > 0;

CREATE VIEW words (place, files, words) AS
WITH told AS (SELECT count(*) AS days, sum(counted_by_server) AS counted, sum(opened_by_edges) AS through
              FROM server_sessions WHERE counter_reset = FALSE AND counted_by_server >= opened_by_edges),
     ends (place, before, at) AS (SELECT 10, 'Period', period_start FROM settings UNION ALL SELECT 11, 'to', period_end FROM settings),
     sizes (place, rows, one, many) AS (
         SELECT 20, count(*), 'account', 'accounts' FROM accounts
         UNION ALL SELECT 21, count(*), 'session of a client', 'sessions of clients' FROM sessions
         UNION ALL SELECT 22, count(*), 'statement', 'statements' FROM statements),
     exceptions AS (SELECT sum(items) AS items, sum(items > 0) AS failed, sum(cases > 0) AS tried FROM tests WHERE kind = 'exception'),
     whole AS (SELECT NOT EXISTS (SELECT 1 FROM incomplete) AS is_whole, (SELECT sum(last_seq - first_seq + 1) FROM sources) AS records)
SELECT 1, 'html pdf xlsx', iif(days = 0, 'Whether anybody reached a database without Writ cannot be told',
           printf('The databases counted %,d sessions, %,d came through Writ', counted, through)) FROM told
UNION ALL SELECT place, 'html pdf xlsx',
                 before || ' ' || replace(substr(at, 1, iif(at LIKE '%T00:00:00.000000', 10, iif(at LIKE '%:00.000000', 16, 19))), 'T', ' ') FROM ends
UNION ALL SELECT place, 'html pdf xlsx', printf('%,d %s', rows, iif(rows = 1, one, many)) FROM sizes
UNION ALL SELECT 30, 'html pdf xlsx', iif(is_whole, 'Complete: Yes', 'Complete: Not fully') FROM whole
UNION ALL SELECT 30, 'json', iif(is_whole, '"incomplete": [], "not_proven"', '"incomplete"') FROM whole
UNION ALL SELECT 40 + number, 'html pdf xlsx json', words FROM incomplete
UNION ALL SELECT 50, 'html pdf xlsx', printf('all %,d records', records) FROM whole
UNION ALL SELECT 60, 'html pdf xlsx', 'Exceptions: ' || CASE WHEN items > 0 THEN printf('%,d, found by %d of %d tests', items, failed, tried)
                                                            WHEN tried > 0 THEN 'none in ' || tried ELSE 'not told' END FROM exceptions
UNION ALL SELECT 100 * number, 'html pdf', id FROM tests
UNION ALL SELECT 100 * number + 1, 'html pdf', printf('%,d in %s: %s', cases, population, result) FROM tests
UNION ALL SELECT 100 * number, 'xlsx', id || ', ' || kind FROM tests
UNION ALL SELECT 100 * number + 1, 'xlsx', printf('%s, %d, %d, %s', population, cases, items, result) FROM tests
UNION ALL SELECT 100 * number, 'json', printf('"id": "%s", "kind": "%s"', id, kind) FROM tests;
