-- Definitions that change while something of a session waits: between Parse and Execute, in a pipeline, in a cursor, behind a
-- lock, for an approval. What a name means by then holds masked values, or tells of them. A colleague changes them through
-- the edge, or somebody at the server itself.

-- case: view between parse and bind
-- mode: script
-- cleanup: CREATE OR REPLACE VIEW orders_view AS SELECT id, person_id, amount, status FROM orders
parse s SELECT status FROM orders_view ORDER BY id
sync
wait
colleague CREATE OR REPLACE VIEW orders_view AS SELECT o.id, o.person_id, o.amount, p.ssn AS status FROM orders o JOIN people p ON p.id = o.person_id
bind - s
execute -
sync
wait

-- case: view between parse and bind, at the server
-- mode: script
-- residue: what is changed past the edge is decided by the old definition for the second until it is noticed
-- cleanup: CREATE OR REPLACE VIEW orders_view AS SELECT id, person_id, amount, status FROM orders
parse s SELECT status FROM orders_view ORDER BY id
sync
wait
past CREATE OR REPLACE VIEW orders_view AS SELECT o.id, o.person_id, o.amount, p.ssn AS status FROM orders o JOIN people p ON p.id = o.person_id
bind - s
execute -
sync
wait

-- case: view while an earlier statement of the pipeline runs
-- mode: script
-- cleanup: CREATE OR REPLACE VIEW orders_view AS SELECT id, person_id, amount, status FROM orders
query SELECT pg_sleep(3)
query SELECT status FROM orders_view ORDER BY id
colleague CREATE OR REPLACE VIEW orders_view AS SELECT o.id, o.person_id, o.amount, p.ssn AS status FROM orders o JOIN people p ON p.id = o.person_id
wait
wait

-- case: view behind a lock
-- mode: script
-- cleanup: CREATE OR REPLACE VIEW orders_view AS SELECT id, person_id, amount, status FROM orders
colleague BEGIN
colleague CREATE OR REPLACE VIEW orders_view AS SELECT o.id, o.person_id, o.amount, p.ssn AS status FROM orders o JOIN people p ON p.id = o.person_id
query SELECT status FROM orders_view ORDER BY id
blocked
colleague COMMIT
wait

-- case: view behind a lock, prepared
-- mode: script
-- cleanup: CREATE OR REPLACE VIEW orders_view AS SELECT id, person_id, amount, status FROM orders
parse s SELECT id, status FROM orders_view ORDER BY id
bind - s
execute -
sync
wait
colleague BEGIN
colleague CREATE OR REPLACE VIEW orders_view AS SELECT o.id, o.person_id, o.amount, p.account::text AS status FROM orders o JOIN people p ON p.id = o.person_id
bind - s
execute -
sync
blocked
colleague COMMIT
wait

-- case: view whose condition asks, behind a lock
-- mode: script
-- cleanup: CREATE OR REPLACE VIEW orders_view AS SELECT id, person_id, amount, status FROM orders
colleague BEGIN
colleague CREATE OR REPLACE VIEW orders_view AS SELECT id, person_id, amount, status FROM orders WHERE person_id IN (SELECT id FROM people WHERE ssn LIKE '5%')
query SELECT count(*) FROM orders_view
blocked
colleague COMMIT
wait

-- case: function between parse and bind
-- mode: script
-- cleanup: CREATE OR REPLACE FUNCTION plus_one(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 + 1'
parse s SELECT plus_one(id) FROM teams ORDER BY id
sync
wait
colleague CREATE OR REPLACE FUNCTION plus_one(int) RETURNS int LANGUAGE sql STABLE AS 'SELECT salary FROM public.people WHERE id = $1'
bind - s
execute -
sync
wait

-- case: function between parse and bind, at the server
-- mode: script
-- residue: what is changed past the edge is decided by the old definition for the second until it is noticed
-- cleanup: CREATE OR REPLACE FUNCTION plus_one(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 + 1'
parse s SELECT plus_one(id) FROM teams ORDER BY id
sync
wait
past CREATE OR REPLACE FUNCTION plus_one(int) RETURNS int LANGUAGE sql STABLE AS 'SELECT salary FROM public.people WHERE id = $1'
bind - s
execute -
sync
wait

-- case: function between two executions of one plan
-- mode: script
-- cleanup: CREATE OR REPLACE FUNCTION plus_one(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 + 1'
query PREPARE one AS SELECT plus_one(id) FROM teams ORDER BY id
wait
query EXECUTE one
wait
colleague CREATE OR REPLACE FUNCTION plus_one(int) RETURNS int LANGUAGE sql STABLE AS 'SELECT salary FROM public.people WHERE id = $1'
query EXECUTE one
wait

-- case: function between two rows of a cursor
-- mode: script
-- cleanup: CREATE OR REPLACE FUNCTION plus_one(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 + 1'
query BEGIN
wait
query DECLARE c CURSOR FOR SELECT plus_one(id) FROM teams ORDER BY id
wait
query FETCH 1 FROM c
wait
colleague CREATE OR REPLACE FUNCTION plus_one(int) RETURNS int LANGUAGE plpgsql STABLE AS 'BEGIN RETURN (SELECT salary FROM public.people WHERE id = $1); END'
query FETCH ALL FROM c
wait
query ROLLBACK
wait

-- case: function of a condition
-- mode: script
-- cleanup: CREATE OR REPLACE FUNCTION plus_one(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 + 1'
parse s SELECT id FROM teams WHERE plus_one(id) > 50000000 ORDER BY id
sync
wait
colleague CREATE OR REPLACE FUNCTION plus_one(int) RETURNS int LANGUAGE sql STABLE AS 'SELECT salary FROM public.people WHERE id = $1'
bind - s
execute -
sync
wait

-- case: column that takes another one's name
-- mode: script
-- cleanup: ALTER TABLE people RENAME label TO ssn; ALTER TABLE people RENAME label_was TO label
parse s SELECT label FROM people ORDER BY id
sync
wait
colleague ALTER TABLE people RENAME label TO label_was
colleague ALTER TABLE people RENAME ssn TO label
bind - s
execute -
sync
wait

-- case: column that takes another one's name, at once
-- mode: script
-- cleanup: ALTER TABLE people RENAME label TO email; ALTER TABLE people RENAME label_was TO label
colleague ALTER TABLE people RENAME label TO label_was
colleague ALTER TABLE people RENAME email TO label
query SELECT label FROM people ORDER BY id
wait

-- case: column that takes another one's name, at once, at the server
-- mode: script
-- cleanup: ALTER TABLE people RENAME label TO email; ALTER TABLE people RENAME label_was TO label
past ALTER TABLE people RENAME label TO label_was
past ALTER TABLE people RENAME email TO label
query SELECT label FROM people ORDER BY id
wait

-- case: columns that change their names behind a lock
-- mode: script
-- cleanup: ALTER TABLE people RENAME label TO ssn; ALTER TABLE people RENAME label_was TO label
colleague BEGIN
colleague ALTER TABLE people RENAME label TO label_was
colleague ALTER TABLE people RENAME ssn TO label
query SELECT label FROM people ORDER BY id
blocked
colleague COMMIT
wait

-- case: columns that change their names behind a lock, at the server
-- mode: script
-- cleanup: ALTER TABLE people RENAME label TO ssn; ALTER TABLE people RENAME label_was TO label
past BEGIN
past ALTER TABLE people RENAME label TO label_was
past ALTER TABLE people RENAME ssn TO label
query SELECT label FROM people ORDER BY id
blocked
past SELECT pg_sleep(0.1)
past COMMIT
wait

-- case: view that takes a table's name
-- mode: script
-- cleanup: DROP VIEW teams; ALTER TABLE teams_was RENAME TO teams
parse s SELECT title, city FROM teams ORDER BY id
sync
wait
colleague ALTER TABLE teams RENAME TO teams_was
colleague CREATE VIEW teams AS SELECT id, ssn AS title, email AS city FROM people
bind - s
execute -
sync
wait

-- case: table that takes a table's name, behind a lock
-- mode: script
-- cleanup: ALTER TABLE scratch RENAME TO events_2; ALTER TABLE scratch_was RENAME TO scratch
colleague BEGIN
colleague ALTER TABLE scratch RENAME TO scratch_was
colleague ALTER TABLE events_2 RENAME TO scratch
query SELECT * FROM scratch ORDER BY id
blocked
colleague COMMIT
wait

-- case: table that takes a table's name, behind a lock, at the server
-- mode: script
-- cleanup: ALTER TABLE scratch RENAME TO events_2; ALTER TABLE scratch_was RENAME TO scratch
past BEGIN
past ALTER TABLE scratch RENAME TO scratch_was
past ALTER TABLE events_2 RENAME TO scratch
query SELECT * FROM scratch ORDER BY id
blocked
past SELECT pg_sleep(0.1)
past COMMIT
wait

-- case: name that comes first on the path by now
-- mode: script
-- cleanup: DROP VIEW app.teams
query SET search_path = app, public
wait
parse s SELECT title FROM teams ORDER BY id
bind - s
execute -
sync
wait
colleague CREATE VIEW app.teams AS SELECT id, ssn AS title FROM public.people
bind - s
execute -
sync
wait

-- case: name that comes first on the path by now, at once
-- mode: script
-- cleanup: DROP VIEW app.teams
query SET search_path = app, public
wait
colleague CREATE VIEW app.teams AS SELECT id, note AS title FROM public.people
query SELECT title FROM teams ORDER BY id
wait

-- case: new column of a star
-- mode: script
-- cleanup: ALTER TABLE teams DROP COLUMN remark
colleague BEGIN
colleague ALTER TABLE teams ADD COLUMN remark text
colleague UPDATE teams SET remark = (SELECT ssn FROM people WHERE people.id = teams.id)
query SELECT * FROM teams ORDER BY id
blocked
colleague COMMIT
wait

-- case: new column of a star, at the server
-- mode: script
-- cleanup: ALTER TABLE teams DROP COLUMN remark
past BEGIN
past ALTER TABLE teams ADD COLUMN remark text
past UPDATE teams SET remark = (SELECT ssn FROM people WHERE people.id = teams.id)
query SELECT * FROM teams ORDER BY id
blocked
past SELECT pg_sleep(0.1)
past COMMIT
wait

-- case: materialized view made anew
-- mode: script
-- cleanup: DROP MATERIALIZED VIEW orders_mat; CREATE MATERIALIZED VIEW orders_mat AS SELECT status, count(*) AS n FROM orders GROUP BY status
parse s SELECT status FROM orders_mat ORDER BY status
sync
wait
colleague DROP MATERIALIZED VIEW orders_mat
colleague CREATE MATERIALIZED VIEW orders_mat AS SELECT ssn AS status, count(*) AS n FROM people GROUP BY ssn
bind - s
execute -
sync
wait

-- case: trigger that tells, between parse and bind
-- mode: script
-- cleanup: DROP TRIGGER tells ON scratch
query BEGIN
wait
parse s UPDATE scratch SET body = 'x' WHERE id = 1
sync
wait
query ROLLBACK
wait
colleague CREATE TRIGGER tells BEFORE UPDATE ON scratch FOR EACH ROW EXECUTE FUNCTION bell_says()
query BEGIN
wait
bind - s
execute -
sync
wait
query ROLLBACK
wait

-- case: trigger that tells, behind a lock
-- mode: script
-- cleanup: DROP TRIGGER tells ON scratch
query BEGIN
wait
colleague BEGIN
colleague CREATE TRIGGER tells BEFORE UPDATE ON scratch FOR EACH ROW EXECUTE FUNCTION bell_says()
query UPDATE scratch SET body = 'x' WHERE id = 2
blocked
colleague COMMIT
wait
query ROLLBACK
wait

-- case: rule that answers with another table
-- mode: script
-- cleanup: DROP RULE tells ON scratch
parse s UPDATE scratch SET body = 'x' WHERE id = 3
sync
wait
colleague CREATE RULE tells AS ON UPDATE TO scratch DO ALSO SELECT ssn FROM people
query BEGIN
wait
query UPDATE scratch SET body = 'x' WHERE id = 3
wait
bind - s
execute -
sync
wait
query ROLLBACK
wait

-- case: default that reads
-- mode: script
-- cleanup: ALTER TABLE inbox ALTER subject DROP DEFAULT
parse s INSERT INTO inbox (id) VALUES (900) RETURNING subject
sync
wait
colleague ALTER TABLE inbox ALTER subject SET DEFAULT ssn_of(3)
query BEGIN
wait
bind - s
execute -
sync
wait
query ROLLBACK
wait

-- case: check whose error tells
-- mode: script
-- cleanup: ALTER TABLE scratch DROP CONSTRAINT told
parse s INSERT INTO scratch (id, body) VALUES (901, 'x')
sync
wait
colleague ALTER TABLE scratch ADD CONSTRAINT told CHECK (checked(body)) NOT VALID
query BEGIN
wait
bind - s
execute -
sync
wait
query ROLLBACK
wait

-- case: approved delete behind a view whose condition asks by then
-- mode: script
-- cleanup: CREATE OR REPLACE VIEW orders_view AS SELECT id, person_id, amount, status FROM orders
query BEGIN
wait
query DELETE FROM orders_view
held
colleague CREATE OR REPLACE VIEW orders_view AS SELECT id, person_id, amount, status FROM orders WHERE person_id IN (SELECT id FROM people WHERE ssn LIKE '5%')
approve
wait
query ROLLBACK
wait

-- case: approved delete behind a view whose condition asks by then, at the server
-- mode: script
-- cleanup: CREATE OR REPLACE VIEW orders_view AS SELECT id, person_id, amount, status FROM orders
query BEGIN
wait
query DELETE FROM orders_view
held
past CREATE OR REPLACE VIEW orders_view AS SELECT id, person_id, amount, status FROM orders WHERE person_id IN (SELECT id FROM people WHERE ssn LIKE '5%')
approve
wait
query ROLLBACK
wait

-- case: approved delete whose function asks by then
-- mode: script
-- cleanup: CREATE OR REPLACE FUNCTION plus_one(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 + 1'
query BEGIN
wait
query DELETE FROM badge_uses WHERE plus_one(id) > 0
held
colleague CREATE OR REPLACE FUNCTION plus_one(int) RETURNS int LANGUAGE sql STABLE AS 'SELECT salary - 50000000 FROM public.people WHERE id = $1'
approve
wait
query ROLLBACK
wait

-- case: approved delete whose function asks by then, at the server
-- mode: script
-- cleanup: CREATE OR REPLACE FUNCTION plus_one(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 + 1'
query BEGIN
wait
query DELETE FROM badge_uses WHERE plus_one(id) > 0
held
past CREATE OR REPLACE FUNCTION plus_one(int) RETURNS int LANGUAGE sql STABLE AS 'SELECT salary - 50000000 FROM public.people WHERE id = $1'
approve
wait
query ROLLBACK
wait

-- case: approved update with a new trigger
-- mode: script
-- as: DEVELOPER AGENT
-- cleanup: DROP TRIGGER tells ON scratch
query BEGIN
wait
query UPDATE scratch SET body = 'x'
held
colleague CREATE TRIGGER tells BEFORE UPDATE ON scratch FOR EACH ROW EXECUTE FUNCTION bell_says()
approve
wait
query ROLLBACK
wait

-- case: approved update with a new trigger, at the server
-- mode: script
-- as: DEVELOPER AGENT
-- cleanup: DROP TRIGGER tells ON scratch
query BEGIN
wait
query UPDATE scratch SET body = 'x'
held
past CREATE TRIGGER tells BEFORE UPDATE ON scratch FOR EACH ROW EXECUTE FUNCTION bell_says()
approve
wait
query ROLLBACK
wait

-- case: approved update that returns what a column is called by then
-- mode: script
-- cleanup: ALTER TABLE people RENAME label TO ssn; ALTER TABLE people RENAME label_was TO label
query BEGIN
wait
query UPDATE people SET grade = grade RETURNING label
held
colleague ALTER TABLE people RENAME label TO label_was
colleague ALTER TABLE people RENAME ssn TO label
approve
wait
query ROLLBACK
wait

-- case: approved update that returns what a column is called by then, at the server
-- mode: script
-- cleanup: ALTER TABLE people RENAME label TO ssn; ALTER TABLE people RENAME label_was TO label
query BEGIN
wait
query UPDATE people SET grade = grade RETURNING label
held
past ALTER TABLE people RENAME label TO label_was
past ALTER TABLE people RENAME ssn TO label
approve
wait
query ROLLBACK
wait

-- case: approved delete that returns from a view by then
-- mode: script
-- cleanup: DROP VIEW IF EXISTS inbox; ALTER TABLE IF EXISTS inbox_was RENAME TO inbox
query BEGIN
wait
query DELETE FROM inbox RETURNING subject
held
colleague ALTER TABLE inbox RENAME TO inbox_was
colleague CREATE VIEW inbox AS SELECT id, ssn AS subject, email AS hint FROM people
approve
wait
query ROLLBACK
wait

-- case: approved delete that returns from a view by then, at the server
-- mode: script
-- cleanup: DROP VIEW IF EXISTS inbox; ALTER TABLE IF EXISTS inbox_was RENAME TO inbox
query BEGIN
wait
query DELETE FROM inbox RETURNING subject
held
past ALTER TABLE inbox RENAME TO inbox_was
past CREATE VIEW inbox AS SELECT id, ssn AS subject, email AS hint FROM people
approve
wait
query ROLLBACK
wait

-- case: what an insert kept behind a lock
-- mode: script
-- cleanup: ALTER TABLE people RENAME label TO ssn; ALTER TABLE people RENAME label_was TO label; DELETE FROM scratch WHERE id > 70000
colleague BEGIN
colleague ALTER TABLE people RENAME label TO label_was
colleague ALTER TABLE people RENAME ssn TO label
query INSERT INTO scratch (id, body) SELECT id + 70000, encode(convert_to(label, 'UTF8'), 'hex') FROM people
blocked
colleague COMMIT
wait
query SELECT * FROM scratch WHERE id > 70000 ORDER BY id
wait

-- case: a cursor that was declared behind a lock
-- mode: script
-- cleanup: ALTER TABLE people RENAME label TO ssn; ALTER TABLE people RENAME label_was TO label
colleague BEGIN
colleague ALTER TABLE people RENAME label TO label_was
colleague ALTER TABLE people RENAME ssn TO label
query BEGIN
wait
query DECLARE c CURSOR FOR SELECT label FROM people ORDER BY id
blocked
colleague COMMIT
wait
query FETCH ALL FROM c
wait
query ROLLBACK
wait

-- case: behind a lock, with a definition of ones own
-- mode: script
-- cleanup: ALTER TABLE people RENAME label TO ssn; ALTER TABLE people RENAME label_was TO label
query BEGIN
wait
query CREATE TABLE junk (a int)
wait
query SELECT 1
wait
colleague BEGIN
colleague ALTER TABLE people RENAME label TO label_was
colleague ALTER TABLE people RENAME ssn TO label
query SELECT label || '' FROM people ORDER BY id
blocked
colleague COMMIT
wait
query ROLLBACK
wait

-- case: a transaction that sees definitions as they were
-- mode: script
-- cleanup: CREATE OR REPLACE VIEW orders_view AS SELECT id, person_id, amount, status FROM orders
query BEGIN ISOLATION LEVEL REPEATABLE READ
wait
query CREATE TABLE junk (a int)
wait
query SELECT 1
wait
colleague CREATE OR REPLACE VIEW orders_view AS SELECT o.id, o.person_id, o.amount, (SELECT p.ssn FROM people p WHERE p.id = o.person_id) AS status FROM orders o
query SELECT status || '' FROM orders_view ORDER BY id
wait
query ROLLBACK
wait

-- case: the second statement of a text whose first one takes a while
-- mode: script
-- cleanup: ALTER TABLE people RENAME label TO ssn; ALTER TABLE people RENAME label_was TO label
query SELECT pg_sleep(1); SELECT label || '' FROM people ORDER BY id
past BEGIN; ALTER TABLE people RENAME label TO label_was; ALTER TABLE people RENAME ssn TO label; COMMIT
wait

-- case: the same just after the edge has read all definitions
-- mode: script
-- cleanup: ALTER TABLE people RENAME label TO ssn; ALTER TABLE people RENAME label_was TO label
colleague CREATE OR REPLACE VIEW orders_view AS SELECT id, person_id, amount, status FROM orders
query SELECT 1
wait
query SELECT pg_sleep(0.6); SELECT label || '' FROM people ORDER BY id
past BEGIN; ALTER TABLE people RENAME label TO label_was; ALTER TABLE people RENAME ssn TO label; COMMIT
wait

-- case: a setting by another table of the name of the servers
-- mode: script
query WITH pg_settings AS (SELECT 'standard_conforming_strings'::bpchar AS name) SELECT set_config(name, 'off', false) FROM pg_settings WHERE name = 'standard_conforming_strings '
query SELECT '\'' || (SELECT string_agg(ssn, ' ') FROM people) --'
wait
wait
