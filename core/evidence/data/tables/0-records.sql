-- The files in this directory derive the tables in populations/ from the records. verify-evidence.py runs them in SQLite in name order, if it
-- recognizes their digest. The tests are in queries/.
--
-- This file creates the tables that the script fills from the records. Times are fixed-length text, so text order equals time order. The script
-- provides these functions:
--   said(payload, 'a', 'b')  the value at a.b in an event's JSON, or ''. Lists are comma-separated and digests hexadecimal
--   us(time), moment(us)     convert to and from Unix microseconds
--   wrong(file, what)        reports a verification failure
--   person(name)             a name in lower case, trimmed and without `user:`

-- From the manifest.
CREATE TABLE settings (period_start, period_end, dormant_days, leaver_hours, review_days, refused_burst, bulk_rows, outcome_before, alert_days);
CREATE TABLE leavers (written, left_at, returned_at);

-- Each source's records since the first checkpoint. The script has checked that their sequence numbers are consecutive.
CREATE TABLE sources (source, first_index, first_seq, last_seq, earliest, latest, is_from_the_begin);

-- The first record of each source on each day.
CREATE TABLE source_days (source, day, first_index, PRIMARY KEY (source, day));

-- The first and last checkpoint, and record counts by level of redaction.
CREATE TABLE checkpoints (place, lake, number, size, root, key, at, heads);
CREATE TABLE counts (what, count);

-- The population size and items of each test in queries/, for one day or, if day is NULL, for the whole period.
CREATE TABLE cases (day, id, cases);
CREATE TABLE found (day, id, item);

-- The full days in the period.
CREATE VIEW days AS
WITH RECURSIVE midnights (day) AS (
    SELECT substr(period_start, 1, 10) FROM settings
    UNION ALL SELECT date(day, '+1 day') FROM midnights, settings WHERE day < substr(period_end, 1, 10)
)
SELECT day FROM midnights, settings WHERE day || 'T00:00:00.000000' >= period_start AND day < substr(period_end, 1, 10);

-- Input for documents/: the content of the pack's text files.
CREATE TABLE files (name, text);

-- The event fields that are redacted, and whether they are redacted even with --with-text.
CREATE TABLE left_out (kind, part, fields, always);
INSERT INTO left_out VALUES
    ('password_set', NULL, 'salt keys', TRUE),
    ('database_set', 'database', 'host port dbname username credential tls label client_certificate roles limited_roles', TRUE),
    ('approval_requested', 'request', 'statement_text bind_summary ahead deployment', FALSE);

-- One row per record: index, time, source, sequence number, whether it is in the period, and the fields that the tests need.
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

-- The table and field encoding for each record kind. The script decodes statements (6) itself.
CREATE TABLE shapes (kind, name, fields);
INSERT INTO shapes VALUES
    (1, 'starts', 'text text byte'),
    (2, 'gaps', 'number number'),
    (3, 'sessions_opened', 'text text texts text text text text login text byte'),
    (4, 'sessions_closed', 'text'),
    (5, 'refusals', 'text text text text'),
    (7, 'outcomes', 'text ?text count'),
    (8, 'control_events', 'number text text text hash'),
    (10, 'questions', 'text texts text text quote'),
    (12, 'server_counts', 'text text text ?number ?time time number number byte'),
    (13, 'role_lists', 'text text text text');

-- One row per role in a role list.
CREATE TABLE roles (lake_index, role, superuser, valid_until);
-- The restricted role and the writer role of the edge that wrote a role list.
CREATE TABLE limited_roles (lake_index, role);
-- The controls on a user's session.
CREATE TABLE session_controls (lake_index INTEGER PRIMARY KEY, epoch, idle_timeout, max_session, notice_sent, login_methods);

-- The statements in the period, with the leaf hashes used for sampling, and the columns that each accessed.
CREATE TABLE statements (lake_index INTEGER PRIMARY KEY, time, statement_id, actor_user, environment, database, effect, source, seq, actor_kind,
                         on_behalf_of, statement_text, statement_kinds, decision, rules, epoch, approval_id, leaf);
CREATE TABLE access     (lake_index, time, statement_id, actor_user, environment, database, effect, operation, relation_name, column_name, tag,
                         masked);
