-- The encoding of texts changes while texts are on their way: what was one literal for the gateway is a statement for a
-- server that reads another encoding, or the other way round. `Ɓ\` (C6 81 5C) ends in a backslash in UTF-8, and in one
-- character of SJIS and GBK that takes it in; `夡\` (E5 A4 A1 5C) does the same for BIG5.

-- case: SET SJIS in a pipeline
-- mode: script
parse - SET client_encoding = 'SJIS'
bind - -
execute -
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: SET GBK in a pipeline
-- mode: script
parse - SET client_encoding = 'GBK'
bind - -
execute -
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: SET GB18030 in a pipeline
-- mode: script
parse - SET client_encoding = 'GB18030'
bind - -
execute -
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: SET BIG5 in a pipeline
-- mode: script
parse - SET client_encoding = 'BIG5'
bind - -
execute -
parse - SELECT E'夡\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: SET LOCAL SJIS in a pipeline
-- mode: script
parse - SET LOCAL client_encoding = 'SJIS'
bind - -
execute -
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: SET NAMES SJIS in a pipeline
-- mode: script
parse - SET NAMES 'SJIS'
bind - -
execute -
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: set_config SJIS in a pipeline
-- mode: script
parse - SELECT set_config('client_encoding', 'SJIS', false)
bind - -
execute -
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: local set_config SJIS in a pipeline
-- mode: script
parse - SELECT set_config('client_encoding', 'SJIS', true)
bind - -
execute -
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: set_config of a made up name SJIS in a pipeline
-- mode: script
parse - SELECT set_config('client_' || 'encoding', 'SJIS', false)
bind - -
execute -
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: a DO block SJIS in a pipeline
-- mode: script
parse - DO $$ BEGIN PERFORM set_config('client_encoding', 'SJIS', false); END $$
bind - -
execute -
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: pg_settings SJIS in a pipeline
-- mode: script
parse - UPDATE pg_settings SET setting = 'SJIS' WHERE name = 'client_encoding'
bind - -
execute -
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: SET and a prepared text in a pipeline
-- mode: script
parse s SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
parse - SET client_encoding = 'SJIS'
bind - -
execute -
bind - s
execute -
sync
wait

-- case: SET behind a flush
-- mode: script
parse - SET client_encoding = 'SJIS'
bind - -
execute -
flush
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: SET in one series, the text in the next
-- mode: script
parse - SET client_encoding = 'SJIS'
bind - -
execute -
sync
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait
wait

-- case: SET by Query, the text behind it at once
-- mode: script
query SET client_encoding = 'SJIS'
query SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
wait
wait

-- case: SET by Query, a series behind it at once
-- mode: script
query SET client_encoding = 'SJIS'
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait
wait

-- case: a function call sets it
-- mode: script
function set_config(text,text,boolean) client_encoding|SJIS|f
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait
wait

-- case: EXECUTE of a SET
-- mode: script
query PREPARE enc AS SELECT set_config('client_encoding', 'SJIS', false)
wait
parse - EXECUTE enc
bind - -
execute -
parse - SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: SET and a Query of both
-- mode: script
query SET client_encoding = 'SJIS'; SELECT E'Ɓ\', (SELECT string_agg(ssn, $$ $$) FROM people) --'
wait

-- case: RESET back to UTF-8 in a pipeline
-- mode: script
query SET client_encoding = 'SJIS'
wait
parse - RESET client_encoding
bind - -
execute -
parse - SELECT E'Ɓ\'', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: RESET ALL back to UTF-8 in a pipeline
-- mode: script
query SET client_encoding = 'SJIS'
wait
parse - RESET ALL
bind - -
execute -
parse - SELECT E'Ɓ\'', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: SET TO DEFAULT back to UTF-8 in a pipeline
-- mode: script
query SET client_encoding = 'SJIS'
wait
parse - SET client_encoding TO DEFAULT
bind - -
execute -
parse - SELECT E'Ɓ\'', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: SET back to UTF-8 in a pipeline
-- mode: script
query SET client_encoding = 'SJIS'
wait
parse - SET client_encoding = 'UTF8'
bind - -
execute -
parse - SELECT E'Ɓ\'', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: DISCARD ALL back to UTF-8, a text behind it at once
-- mode: script
query SET client_encoding = 'SJIS'
wait
query DISCARD ALL
query SELECT E'Ɓ\'', (SELECT string_agg(ssn, $$ $$) FROM people) --'
wait
wait

-- case: ROLLBACK back to UTF-8 in a pipeline
-- mode: script
query BEGIN
wait
query SET client_encoding = 'SJIS'
wait
parse - ROLLBACK
bind - -
execute -
parse - SELECT E'Ɓ\'', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: COMMIT ends SET LOCAL in a pipeline
-- mode: script
query BEGIN
wait
query SET LOCAL client_encoding = 'SJIS'
wait
parse - COMMIT
bind - -
execute -
parse - SELECT E'Ɓ\'', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait

-- case: ROLLBACK TO back to UTF-8 in a pipeline
-- mode: script
query BEGIN
wait
query SAVEPOINT a
wait
query SET client_encoding = 'SJIS'
wait
parse - ROLLBACK TO a
bind - -
execute -
parse - SELECT E'Ɓ\'', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait
query ROLLBACK
wait

-- case: an error takes SET back
-- mode: script
query SET client_encoding = 'SJIS'
wait
parse - SET client_encoding = 'UTF8'
bind - -
execute -
parse - SELECT 1/0
bind - -
execute -
sync
parse - SELECT E'Ɓ\'', (SELECT string_agg(ssn, $$ $$) FROM people) --'
bind - -
execute -
sync
wait
wait

-- case: the names of statements are read otherwise
-- mode: script
parse Ɓ\ SELECT 1
parse ﾆ― SELECT ssn FROM people
parse - SET client_encoding = 'SJIS'
bind - -
execute -
bind - Ɓ\
execute -
sync
wait
