-- The files of this directory say how the tables in populations/ follow from the records. They are for SQLite: verify-evidence.py runs them in
-- the order of their names, if they are those that it knows. The tests are in queries/.
--
-- This one makes the tables that the script fills while it reads the records. Times are texts of one length, which sort as times do.
-- The script gives the other files these functions:
--   said(payload, 'a', 'b')  what an event's JSON has at a.b, or '' where it has nothing. Lists have commas between, and a digest is in hex
--   us(time), moment(us)     microseconds since 1970, and back
--   wrong(file, what)        says that the pack is not as it was made
--   person(name)             a name in lower case, without spaces around it and without `user:`

-- From the manifest.
CREATE TABLE settings (period_start, period_end, dormant_days, leaver_hours, review_days, refused_burst, bulk_rows, outcome_before);
CREATE TABLE leavers (written, left_at, returned_at);

-- What each source wrote since the first checkpoint, or since the lake began. The script has seen that its numbers go on one by one.
CREATE TABLE sources (source, first_index, first_seq, last_seq, earliest, latest, is_from_the_begin);

-- With which record each source began each day.
CREATE TABLE source_days (source, day, first_index, PRIMARY KEY (source, day));

-- The first and the last checkpoint; how many records there are in each form, and how many rows in each table.
CREATE TABLE checkpoints (place, lake, number, size, root, key, at, heads);
CREATE TABLE counts (what, count);

-- How many cases each test in queries/ has looked at, and what it found: on a day, or without one in the whole period.
CREATE TABLE cases (day, id, cases);
CREATE TABLE found (day, id, item);

-- The whole days of the period.
CREATE VIEW days AS
WITH RECURSIVE midnights (day) AS (
    SELECT substr(period_start, 1, 10) FROM settings
    UNION ALL SELECT date(day, '+1 day') FROM midnights, settings WHERE day < substr(period_end, 1, 10)
)
SELECT day FROM midnights, settings WHERE day || 'T00:00:00.000000' >= period_start AND day < substr(period_end, 1, 10);

-- For documents/: the texts of the pack's files, also of those within the workbook, and the first rows of each table.
CREATE TABLE files (name, text);
CREATE TABLE cells (sheet, row, place, kind, value);

-- What a pack leaves out of events: in which part, which fields, and whether also where it has texts.
CREATE TABLE left_out (kind, part, fields, always);
INSERT INTO left_out VALUES
    ('password_set', NULL, 'salt keys', TRUE),
    ('database_set', 'database', 'host port dbname username credential tls label client_certificate roles', TRUE),
    ('approval_requested', 'request', 'statement_text bind_summary ahead', FALSE);

-- A row for each record: its place, time, source and number there, whether it is of the period, and then its own fields as far as they are needed.
CREATE TABLE starts          (lake_index INTEGER PRIMARY KEY, time, source, seq, in_period, version, environment, is_clean);
CREATE TABLE gaps            (lake_index INTEGER PRIMARY KEY, time, source, seq, in_period, first_lost, last_lost);
CREATE TABLE sessions_opened (lake_index INTEGER PRIMARY KEY, time, source, seq, in_period, session_id, actor_user, on_behalf_of, client_address,
                              application, database, environment, database_role, authentication, tls);
CREATE TABLE sessions_closed (lake_index INTEGER PRIMARY KEY, time, source, seq, in_period, session_id);
CREATE TABLE refusals        (lake_index INTEGER PRIMARY KEY, time, source, seq, in_period, client_address, claimed_user, database, sqlstate);
CREATE TABLE outcomes        (lake_index INTEGER PRIMARY KEY, time, source, seq, in_period, statement_id, sqlstate, rows);
CREATE TABLE control_events  (lake_index INTEGER PRIMARY KEY, time, source, seq, in_period, event_seq, kind, actor, payload, hash);
CREATE TABLE questions       (lake_index INTEGER PRIMARY KEY, time, source, seq, in_period, reader, on_behalf_of, client_address, application,
                              statement_text);
CREATE TABLE server_counts   (lake_index INTEGER PRIMARY KEY, time, source, seq, in_period, database, environment, server, counted, counted_since,
                              process_since, opened, opened_max, is_last);
CREATE TABLE role_lists      (lake_index INTEGER PRIMARY KEY, time, source, seq, in_period, database, environment, server, own_role);

-- Which kind of record goes into which of these tables, and how its fields are written. The script has a function for statements (6).
CREATE TABLE shapes (kind, name, fields);
INSERT INTO shapes VALUES
    (1, 'starts', 'text text byte'),
    (2, 'gaps', 'number number'),
    (3, 'sessions_opened', 'text text texts text text text text text text byte'),
    (4, 'sessions_closed', 'text'),
    (5, 'refusals', 'text text text text'),
    (7, 'outcomes', 'text ?text count'),
    (8, 'control_events', 'number text text text hash'),
    (10, 'questions', 'text texts text text quote'),
    (12, 'server_counts', 'text text text ?number ?time time number number byte'),
    (13, 'role_lists', 'text text text text');

-- Each role of a list of roles.
CREATE TABLE roles (lake_index, role, superuser, valid_until);

-- The statements of the period, with the hashes that samples are drawn by, and the columns that each used.
CREATE TABLE statements (lake_index INTEGER PRIMARY KEY, time, statement_id, actor_user, environment, database, effect, source, seq, actor_kind,
                         on_behalf_of, statement_text, statement_kinds, decision, rules, epoch, approval_id, leaf);
CREATE TABLE access     (lake_index, time, statement_id, actor_user, environment, database, effect, operation, relation_name, column_name, tag,
                         masked);
