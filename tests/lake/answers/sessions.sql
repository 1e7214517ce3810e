-- Settings.
SHOW timezone ;;
SHOW TIME ZONE ;;
SHOW DateStyle ;;
SHOW IntervalStyle ;;
SHOW client_encoding ;;
SHOW server_encoding ;;
SHOW standard_conforming_strings ;;
SHOW integer_datetimes ;;
SHOW transaction_isolation ;;
SHOW TRANSACTION ISOLATION LEVEL ;;
SHOW search_path ;;
SHOW statement_timeout ;;
SHOW max_identifier_length ;;
SHOW nothing ;;
SET TIME ZONE 'Asia/Tokyo' ;; SELECT timestamptz '2024-01-02 00:00Z' AS t ;; SHOW timezone
SET TIME ZONE 'europe/berlin' ;; SELECT timestamptz '2024-01-02 00:00Z' AS t ;; SHOW timezone
SET TIME ZONE 'Nowhere' ;; SELECT timestamptz '2024-01-02 00:00Z' AS t ;; SHOW timezone
SET TIME ZONE DEFAULT ;; SELECT timestamptz '2024-01-02 00:00Z' AS t ;; SHOW timezone
SET TIME ZONE LOCAL ;; SELECT timestamptz '2024-01-02 00:00Z' AS t ;; SHOW timezone
SET TIME ZONE '+02:00' ;; SELECT timestamptz '2024-01-02 00:00Z' AS t ;; SHOW timezone
SET TIME ZONE -7 ;; SELECT timestamptz '2024-01-02 00:00Z' AS t ;; SHOW timezone
? SET TIME ZONE INTERVAL '+05:30' HOUR TO MINUTE ;; SELECT timestamptz '2024-01-02 00:00Z' AS t
? SET TIME ZONE 'UTC+3' ;; SELECT timestamptz '2024-01-02 00:00Z' AS t
SET statement_timeout = 5000 ;; SHOW statement_timeout ;; RESET statement_timeout ;; SHOW statement_timeout
SET statement_timeout TO '1min' ;; SHOW statement_timeout ;; RESET statement_timeout ;; SHOW statement_timeout
SET statement_timeout = 'x' ;; SHOW statement_timeout ;; RESET statement_timeout ;; SHOW statement_timeout
SET statement_timeout = -1 ;; SHOW statement_timeout ;; RESET statement_timeout ;; SHOW statement_timeout
SET application_name = 'A b' ;; SELECT current_setting('application_name') ;; RESET ALL ;; SHOW application_name
SET nothing = 1 ;;
SET extra_float_digits = 3 ;; SHOW extra_float_digits
SET search_path TO public, pg_catalog ;; SHOW search_path
SET DateStyle = 'ISO' ;; SHOW DateStyle
? SET DateStyle = 'German' ;; SELECT date '2024-01-02' AS d, interval '1 day' AS i, pi() AS p, 'ü'::bytea AS b, 'ü\n' AS t
? SET IntervalStyle = 'iso_8601' ;; SELECT date '2024-01-02' AS d, interval '1 day' AS i, pi() AS p, 'ü'::bytea AS b, 'ü\n' AS t
? SET extra_float_digits = -3 ;; SELECT date '2024-01-02' AS d, interval '1 day' AS i, pi() AS p, 'ü'::bytea AS b, 'ü\n' AS t
? SET bytea_output = 'escape' ;; SELECT date '2024-01-02' AS d, interval '1 day' AS i, pi() AS p, 'ü'::bytea AS b, 'ü\n' AS t
? SET standard_conforming_strings = off ;; SELECT date '2024-01-02' AS d, interval '1 day' AS i, pi() AS p, 'ü'::bytea AS b, 'ü\n' AS t
? SET client_encoding = 'LATIN1' ;; SELECT date '2024-01-02' AS d, interval '1 day' AS i, pi() AS p, 'ü'::bytea AS b, 'ü\n' AS t
? SET my.own = 'x' ;; SELECT current_setting('my.own')
SELECT set_config('timezone', 'Asia/Tokyo', false) ;; SHOW timezone
SELECT set_config('timezone', 'Asia/Tokyo', true) ;; SHOW timezone
SELECT current_setting('TimeZone') ;;
SELECT current_setting('nothing') ;;
SELECT current_setting('nothing', true) ;;
SET timezone = 'Asia/Tokyo' ;; DISCARD ALL ;; SHOW timezone
DISCARD PLANS ;;
DISCARD TEMP ;;
DEALLOCATE ALL ;;
DEALLOCATE nothing ;;
? PREPARE p(int) AS SELECT $1 + 1 AS n ;; EXECUTE p(2) ;; DEALLOCATE p ;; EXECUTE p(2)
SET timezone = 'Asia/Tokyo' ;; SELECT $1::timestamptz AS t \bind ["2024-01-02"]

-- Transactions, and several statements in one message.
BEGIN ;; SELECT 1 AS a ;; COMMIT
BEGIN ;; SELECT 1 AS a ;; ROLLBACK
START TRANSACTION ;; SELECT 1 AS a ;; COMMIT
START TRANSACTION ;; SELECT 1 AS a ;; ROLLBACK
BEGIN READ ONLY ;; SELECT 1 AS a ;; COMMIT
BEGIN READ ONLY ;; SELECT 1 AS a ;; ROLLBACK
BEGIN ISOLATION LEVEL READ COMMITTED ;; SELECT 1 AS a ;; COMMIT
BEGIN ISOLATION LEVEL READ COMMITTED ;; SELECT 1 AS a ;; ROLLBACK
BEGIN ;; BEGIN ;; END ;; COMMIT
BEGIN ;; BEGIN ;; ABORT ;; COMMIT
BEGIN ;; SELECT 1 / 0 ;; SELECT 1 AS a ;; SHOW timezone ;; COMMIT ;; SELECT 1 AS a
BEGIN ;; SELEC ;; SELECT 1 AS a ;; SHOW timezone ;; COMMIT ;; SELECT 1 AS a
BEGIN ;; SELECT 1 / $1 \bind ["0"] ;; SELECT 1 AS a ;; SHOW timezone ;; COMMIT ;; SELECT 1 AS a
? BEGIN ;; COMMIT AND CHAIN ;; ROLLBACK
? BEGIN ISOLATION LEVEL REPEATABLE READ ;; SHOW transaction_isolation
BEGIN ;; SET TRANSACTION READ ONLY ;; SHOW transaction_read_only
SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY ;;
BEGIN ;; SET timezone = 'Asia/Tokyo' ;; SHOW timezone ;; COMMIT ;; SHOW timezone
BEGIN ;; SET timezone = 'Asia/Tokyo' ;; SHOW timezone ;; ROLLBACK ;; SHOW timezone
BEGIN ;; SET LOCAL timezone = 'Asia/Tokyo' ;; SHOW timezone ;; COMMIT ;; SHOW timezone
BEGIN ;; SET LOCAL timezone = 'Asia/Tokyo' ;; SHOW timezone ;; ROLLBACK ;; SHOW timezone
SET LOCAL timezone = 'Asia/Tokyo' ;; SHOW timezone
BEGIN ;; SAVEPOINT s ;; SET timezone = 'Asia/Tokyo' ;; SELECT 1 / 0 ;; ROLLBACK TO s ;; SHOW timezone ;; RELEASE s ;; COMMIT
BEGIN ;; RELEASE nothing ;; COMMIT
BEGIN ;; ROLLBACK TO SAVEPOINT nothing ;; COMMIT
BEGIN ;; DISCARD ALL ;; COMMIT
BEGIN ;; SAVEPOINT a ;; SAVEPOINT b ;; RELEASE a ;; ROLLBACK TO b
SAVEPOINT s ;;
SELECT 1 AS a; SELECT ';' AS b; ;;
SELECT 1 AS a; SELECT 1 / 0; SELECT 3 ;;
SELECT 1 AS a; SELEC ;;
SELECT 1 AS a; BEGIN ;;
SET timezone = 'Asia/Tokyo'; SELECT 1 / 0 ;; SHOW timezone
SET LOCAL timezone = 'Asia/Tokyo'; SHOW timezone ;; SHOW timezone
BEGIN; SELECT 1 / 0; COMMIT ;; ROLLBACK
; ;; /* nothing */
SELECT 1; SELECT 2 \bind [] ;;

-- Cursors.
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH NEXT FROM c ;; FETCH c ;; COMMIT
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH FORWARD 2 IN c ;; FETCH c ;; COMMIT
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH ALL FROM c ;; FETCH c ;; COMMIT
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH FORWARD ALL FROM c ;; FETCH c ;; COMMIT
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH FORWARD FROM c ;; FETCH c ;; COMMIT
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH 100 c ;; FETCH c ;; COMMIT
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; MOVE 2 IN c ;; FETCH c ;; COMMIT
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; MOVE ALL IN c ;; FETCH c ;; COMMIT
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; MOVE NEXT FROM c ;; FETCH c ;; COMMIT
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; MOVE FORWARD 100 FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH PRIOR FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH FIRST FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH LAST FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH ABSOLUTE 4 FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH RELATIVE 2 FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH BACKWARD 1 FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH BACKWARD ALL FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH 0 FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; FETCH -1 FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; MOVE PRIOR FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; MOVE FIRST FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; MOVE LAST FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; MOVE ABSOLUTE 4 FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; MOVE RELATIVE 2 FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; MOVE BACKWARD 1 FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; MOVE BACKWARD ALL FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; MOVE 0 FROM c ;; FETCH c ;; COMMIT
? BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; MOVE -1 FROM c ;; FETCH c ;; COMMIT
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; CLOSE c ;; FETCH c ;; COMMIT
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; CLOSE ALL ;; FETCH c ;; COMMIT
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; CLOSE nothing ;; FETCH c ;; COMMIT
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; COMMIT ;; FETCH c ;; COMMIT
BEGIN ;; DECLARE c CURSOR FOR SELECT seq FROM statements ORDER BY seq LIMIT 6 ;; FETCH 2 FROM c ;; DECLARE c CURSOR FOR SELECT 1 ;; FETCH c ;; COMMIT
DECLARE c CURSOR FOR SELECT 1 ;;
DECLARE c NO SCROLL CURSOR WITH HOLD FOR SELECT 1 AS a ;; FETCH ALL c ;; CLOSE c
BEGIN ;; DECLARE "C d" CURSOR WITH HOLD FOR SELECT 1 AS a ;; COMMIT ;; FETCH "C d"
BEGIN ;; DECLARE "C d" CURSOR WITH HOLD FOR SELECT 1 AS a ;; ROLLBACK ;; FETCH "C d"
? BEGIN ;; DECLARE c SCROLL CURSOR FOR VALUES (1), (2) ;; FETCH LAST FROM c ;; FETCH PRIOR FROM c
? BEGIN ;; DECLARE c BINARY CURSOR FOR SELECT 1::bigint AS a ;; FETCH c
BEGIN ;; DECLARE c CURSOR FOR SELECT $1::int AS a \bind ["5"] ;; FETCH c
