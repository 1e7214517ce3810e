-- COPY out, of values that need quotes and escapes.
@awkward = (SELECT * FROM (VALUES (1, 'a,b', true), (2, E'x\ny\t\r\\', false), (3, '', NULL), (4, NULL, true), (5, 'q"''|', true), (6, 'NULL', true), (7, '\.', true)) v(n, "T t", b) ORDER BY n)
COPY @awkward TO STDOUT
COPY @awkward TO STDOUT (FORMAT text)
COPY @awkward TO STDOUT (FORMAT csv)
COPY @awkward TO STDOUT WITH (FORMAT csv, HEADER)
COPY @awkward TO STDOUT (FORMAT csv, HEADER false)
COPY @awkward TO STDOUT (HEADER true)
COPY @awkward TO STDOUT (DELIMITER '|')
COPY @awkward TO STDOUT (NULL 'NULL')
COPY @awkward TO STDOUT (FORMAT csv, NULL 'NULL')
COPY @awkward TO STDOUT (FORMAT csv, DELIMITER E'\t')
COPY @awkward TO STDOUT (FORMAT csv, QUOTE '''')
COPY @awkward TO STDOUT (FORMAT csv, ESCAPE '\')
COPY @awkward TO STDOUT (FORMAT csv, FORCE_QUOTE *)
COPY @awkward TO STDOUT (FORMAT csv, FORCE_QUOTE (n))
COPY @awkward TO STDOUT (ENCODING 'UTF8')
COPY @awkward TO STDOUT CSV
COPY @awkward TO STDOUT WITH CSV HEADER
COPY @awkward TO STDOUT WITH DELIMITER AS ';' NULL AS '-' CSV
COPY @awkward TO STDOUT CSV FORCE QUOTE *
? COPY @awkward TO STDOUT (FORMAT binary)
? COPY @awkward TO STDOUT (FORMAT nothing)
? COPY @awkward TO STDOUT (DELIMITER 'ab')
? COPY @awkward TO STDOUT (QUOTE '"')
? COPY @awkward TO STDOUT (FORMAT csv, DELIMITER '"')
? COPY @awkward TO STDOUT (ENCODING 'LATIN1')
? COPY @awkward TO STDOUT (FORMAT csv, FORCE_QUOTE (nothing))
COPY sessions TO STDOUT CSV HEADER
COPY access (seq, column_name) TO STDOUT CSV HEADER
COPY (SELECT * FROM statements ORDER BY seq) TO STDOUT CSV HEADER
COPY (SELECT 1, count(*) FROM access) TO STDOUT CSV HEADER
COPY (SELECT seq FROM access WHERE false) TO STDOUT CSV HEADER
COPY (SELECT 1 / 0) TO STDOUT CSV HEADER
COPY (SELECT ARRAY['a b'], interval '1 day', 1.50) TO STDOUT CSV HEADER
SET TIME ZONE 'Asia/Tokyo' ;; COPY (SELECT time FROM sessions ORDER BY seq) TO STDOUT
