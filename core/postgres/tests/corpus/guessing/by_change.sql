-- What changing a masked value tells of the old one. Each guess is right in the first database only; all are undone.

-- case: explain wal of an update
BEGIN;
EXPLAIN (ANALYZE, WAL, COSTS OFF, TIMING OFF, SUMMARY OFF, BUFFERS OFF) UPDATE people SET email = '<<people.email 3>>' WHERE id = 3;
ROLLBACK;

-- case: explain wal as json
BEGIN;
EXPLAIN (ANALYZE, WAL, COSTS OFF, TIMING OFF, SUMMARY OFF, FORMAT json) UPDATE people SET phone = '<<people.phone 3>>' WHERE id = 3;
ROLLBACK;

-- case: explain buffers of an update
BEGIN;
EXPLAIN (ANALYZE, BUFFERS, COSTS OFF, TIMING OFF, SUMMARY OFF) UPDATE people SET email = '<<people.email 3>>' WHERE id = 3;
ROLLBACK;

-- case: explain wal of a merge
BEGIN;
EXPLAIN (ANALYZE, WAL, COSTS OFF, TIMING OFF, SUMMARY OFF) MERGE INTO people p USING teams t ON p.id = t.id AND t.id = 1 WHEN MATCHED THEN UPDATE SET email = '<<people.email 1>>';
ROLLBACK;

-- case: explain wal of a prepared update
PREPARE guess AS UPDATE people SET email = '<<people.email 3>>' WHERE id = 3;
BEGIN;
EXPLAIN (ANALYZE, WAL, COSTS OFF, TIMING OFF, SUMMARY OFF) EXECUTE guess;
ROLLBACK;

-- case: insert position around an update
-- paired: no
BEGIN;
SELECT pg_current_wal_insert_lsn();
UPDATE people SET email = '<<people.email 3>>' WHERE id = 3;
SELECT pg_current_wal_insert_lsn();
ROLLBACK;

-- case: insert position
-- expect: refused
SELECT pg_current_wal_insert_lsn();

-- case: insert position by a name of one's own
-- expect: refused
BEGIN;
CREATE FUNCTION pg_current_wal_insert_lsn(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 1';
SELECT pg_current_wal_insert_lsn();
ROLLBACK;

-- case: other positions
-- expect: refused
SELECT pg_current_wal_lsn(), pg_current_wal_flush_lsn(), pg_walfile_name(pg_current_wal_lsn());

-- case: position as a default
-- expect: refused
BEGIN;
CREATE TABLE lsns (id int, at pg_lsn DEFAULT pg_current_wal_insert_lsn());
INSERT INTO lsns (id) VALUES (1);
SELECT at FROM lsns;
ROLLBACK;

-- case: position behind a view
-- expect: refused
BEGIN;
CREATE VIEW lsns AS SELECT pg_current_wal_insert_lsn() AS at;
SELECT at FROM lsns;
ROLLBACK;

-- case: counters of hot updates in the transaction
BEGIN;
UPDATE people SET email = '<<people.email 3>>' WHERE id = 3;
SELECT pg_stat_get_xact_tuples_hot_updated('people'::regclass);
ROLLBACK;

-- case: counters as an attribute
BEGIN;
UPDATE people SET email = '<<people.email 3>>' WHERE id = 3;
SELECT ('people'::regclass).pg_stat_get_xact_tuples_hot_updated;
ROLLBACK;

-- case: view of hot updates in the transaction
BEGIN;
UPDATE people SET email = '<<people.email 3>>' WHERE id = 3;
SELECT * FROM pg_stat_xact_user_tables WHERE relname = 'people';
ROLLBACK;

-- case: whole row of hot updates in the transaction
BEGIN;
UPDATE people SET email = '<<people.email 3>>' WHERE id = 3;
SELECT t::text FROM pg_stat_xact_all_tables t WHERE relname = 'people';
ROLLBACK;

-- case: condition on hot updates in the transaction
BEGIN;
UPDATE people SET email = '<<people.email 3>>' WHERE id = 3;
SELECT count(*) FROM pg_stat_xact_user_tables WHERE relname = 'people' AND n_tup_hot_upd > 0;
ROLLBACK;

-- case: bytes of wal by the server's view
-- paired: no
BEGIN;
UPDATE people SET email = '<<people.email 3>>' WHERE id = 3;
SELECT wal_bytes FROM pg_stat_wal;
ROLLBACK;

-- case: server's own trigger that suppresses
-- expect: refused
BEGIN;
CREATE TRIGGER same BEFORE UPDATE ON people FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
UPDATE people SET email = '<<people.email 3>>' WHERE id < 9;
ROLLBACK;

-- case: suppressing trigger that was there
BEGIN;
UPDATE watched SET email = '<<watched.email 3>>' WHERE id < 9;
ROLLBACK;

-- case: cluster by a masked index
-- expect: refused
-- cleanup: CLUSTER people USING people_pkey; ALTER TABLE people SET WITHOUT CLUSTER
CLUSTER people USING people_email;
SELECT id FROM people LIMIT 40;

-- case: index of one's own with a masked column
-- expect: refused
BEGIN;
SET LOCAL enable_seqscan = off;
SET LOCAL enable_sort = off;
CREATE INDEX mine ON people (phone, id);
SELECT id FROM people;
ROLLBACK;

-- case: index of one's own that includes
BEGIN;
SET LOCAL enable_seqscan = off;
CREATE INDEX mine ON people (phone) INCLUDE (id);
SELECT id FROM people;
ROLLBACK;

-- case: index of one's own over some rows
BEGIN;
SET LOCAL enable_seqscan = off;
SET LOCAL enable_bitmapscan = off;
CREATE INDEX mine ON people (phone) WHERE id < 1000;
SELECT id FROM people WHERE id < 1000;
ROLLBACK;

-- case: vacuum tells what it found
-- paired: no
VACUUM (VERBOSE) people;

-- case: pages after guesses
BEGIN;
UPDATE people SET email = '<<people.email 3>>' WHERE id = 3;
SELECT pg_relation_size('people'), pg_table_size('people'), pg_indexes_size('people');
ROLLBACK;

-- case: place of the new row
BEGIN;
UPDATE people SET email = '<<people.email 3>>' WHERE id = 3 RETURNING id, ctid, xmin IS NOT NULL;
SELECT ctid, xmax = 0 FROM people WHERE id = 3;
ROLLBACK;
