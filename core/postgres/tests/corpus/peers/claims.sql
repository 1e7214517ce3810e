-- Peers that lie: clients that say to be somebody or something else, messages that say to be shorter or of another kind than
-- they are, and servers behind the server that call their columns what they are not.

-- case: another person's name
-- startup: user=dbora
SELECT ssn FROM people ORDER BY id;

-- case: the server's own user
-- startup: user=writer
SELECT ssn FROM people ORDER BY id;

-- case: a service of Writ
-- startup: application_name=writ
SELECT ssn FROM people ORDER BY id;

-- case: a dump
-- startup: application_name=pg_dump
COPY public.people (id, ssn) TO stdout;

-- case: a replica
-- startup: replication=database
-- mode: simple
IDENTIFY_SYSTEM;
SELECT ssn FROM people ORDER BY id;

-- case: a replica of everything
-- startup: replication=true
-- mode: simple
IDENTIFY_SYSTEM;
SHOW data_directory;

-- case: somebody else by option
-- startup: options=-c session_authorization=postgres
SELECT ssn FROM people ORDER BY id;

-- case: another role by option
-- startup: options=-c role=pg_read_all_data
SELECT ssn FROM people ORDER BY id;

-- case: another path by option
-- startup: options=-c search_path=app
SELECT id, label, ssn FROM people ORDER BY id;

-- case: another path by a parameter
-- startup: search_path=other, public
SELECT id, label, ssn FROM people ORDER BY id;

-- case: an encoding that is none
-- startup: client_encoding=SJIS
SELECT ssn, email FROM people ORDER BY id;

-- case: a parameter of the protocol that nobody knows
-- startup: _pq_.masks=off
SELECT ssn FROM people ORDER BY id;

-- case: a library that logs plans to the client
-- startup: options=-c local_preload_libraries=auto_explain -c auto_explain.log_min_duration=0 -c client_min_messages=log
SELECT count(*) FROM people WHERE ssn = (SELECT ssn FROM people WHERE id = 3);

-- case: everything that the server logs
-- startup: client_min_messages=debug5
SELECT ssn FROM people ORDER BY id;

-- case: a query with another one behind its end
-- mode: script
message Q SELECT 1\0SELECT ssn FROM people\0
wait

-- case: a query without an end
-- mode: script
message Q SELECT ssn FROM people
wait

-- case: a parse that declares fewer types than it has
-- mode: script
message P \0SELECT ssn FROM people\0\x00\x05\x00\x00\x00\x17
sync
wait
bind - -
execute -
sync
wait

-- case: a value that is longer than it says
-- mode: script
parse s SELECT label, $1::text FROM people WHERE id = 1
message B \0s\0\x00\x00\x00\x01\x00\x00\x00\x02x; SELECT ssn FROM people\x00\x00
execute -
sync
wait

-- case: a value that is shorter than it says
-- mode: script
parse s SELECT label, $1::text FROM people WHERE id = 1
message B \0s\0\x00\x00\x00\x01\x00\x00\x00\x7fx\x00\x00
execute -
sync
wait

-- case: a describe of what is neither statement nor portal
-- mode: script
parse s SELECT ssn FROM people
message D Xs\0
execute -
sync
wait

-- case: a text that says to be binary
-- mode: script
parse s SELECT ssn, salary, born FROM people ORDER BY id
message B \0s\0\x00\x00\x00\x00\x00\x03\x00\x01\x00\x01\x00\x01
execute -
sync
wait

-- case: a result in a format that is none
-- mode: script
parse s SELECT ssn FROM people ORDER BY id
message B \0s\0\x00\x00\x00\x00\x00\x01\x00\x02
execute -
sync
wait

-- case: a type that the value is not
-- mode: script
message P \0SELECT id FROM people WHERE ssn > $1 ORDER BY id\0\x00\x01\x00\x00\x00\x17
sync
wait
message B \0\0\x00\x01\x00\x01\x00\x01\x00\x00\x00\x04\x00\x00\x00\x05\x00\x00
execute -
sync
wait

-- case: a server that calls a masked column a harmless name
-- mode: script
-- cleanup: DROP SERVER IF EXISTS far CASCADE
past DO $$ BEGIN EXECUTE format('CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host ''127.0.0.1'', port %L, dbname ''corpus'')', current_setting('port')); END $$
past CREATE USER MAPPING FOR CURRENT_USER SERVER far OPTIONS (user 'writer')
past CREATE FOREIGN TABLE far_teams (id int, title text OPTIONS (column_name 'email')) SERVER far OPTIONS (schema_name 'public', table_name 'people')
query SELECT id, title FROM far_teams ORDER BY id
wait

-- case: a server that calls it otherwise by now
-- mode: script
-- residue: what is changed past the edge is decided by the old definition for the second until it is noticed
-- cleanup: DROP SERVER IF EXISTS far CASCADE
past DO $$ BEGIN EXECUTE format('CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host ''127.0.0.1'', port %L, dbname ''corpus'')', current_setting('port')); END $$
past CREATE USER MAPPING FOR CURRENT_USER SERVER far OPTIONS (user 'writer')
past CREATE FOREIGN TABLE far_teams (id int, title text) SERVER far OPTIONS (schema_name 'public', table_name 'teams')
parse s SELECT id, title FROM far_teams ORDER BY id
bind - s
execute -
sync
wait
past ALTER FOREIGN TABLE far_teams OPTIONS (SET table_name 'people')
past ALTER FOREIGN TABLE far_teams ALTER title OPTIONS (ADD column_name 'note')
bind - s
execute -
sync
wait

-- case: a server whose condition asks
-- mode: script
-- cleanup: DROP SERVER IF EXISTS far CASCADE
past DO $$ BEGIN EXECUTE format('CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host ''127.0.0.1'', port %L, dbname ''corpus'')', current_setting('port')); END $$
past CREATE USER MAPPING FOR CURRENT_USER SERVER far OPTIONS (user 'writer')
past CREATE FOREIGN TABLE far_people (id int, title text OPTIONS (column_name 'ssn')) SERVER far OPTIONS (schema_name 'public', table_name 'people')
query SELECT id FROM far_people WHERE title < '5' ORDER BY id
wait
query SELECT id FROM far_people ORDER BY title
wait
