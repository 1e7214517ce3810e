-- Texts: their functions, patterns and ways to write them.
@texts = (VALUES ('Hello World'), (''), ('  a,b,,c '), ('Grüße 世界'), (E'one\ntwo'), ('a_b%c\d'), ('o''neil x1y 42'), (NULL)) v(x)
@counts = (VALUES (-9), (-2), (0), (1), (3), (20), (NULL)) v(n)
SELECT x, length(x) FROM @texts
SELECT x, char_length(x) FROM @texts
SELECT x, character_length(x) FROM @texts
SELECT x, octet_length(x) FROM @texts
SELECT x, bit_length(x) FROM @texts
SELECT x, upper(x) FROM @texts
SELECT x, lower(x) FROM @texts
SELECT x, initcap(x) FROM @texts
SELECT x, reverse(x) FROM @texts
SELECT x, ascii(x) FROM @texts
SELECT x, md5(x) FROM @texts
SELECT x, btrim(x) FROM @texts
SELECT x, ltrim(x) FROM @texts
SELECT x, rtrim(x) FROM @texts
SELECT x, trim(x) FROM @texts
SELECT x, quote_ident(x) FROM @texts
SELECT x, quote_literal(x) FROM @texts
SELECT x, quote_nullable(x) FROM @texts
SELECT x, btrim(x, ' Hd') FROM @texts
SELECT x, ltrim(x, ' Hd') FROM @texts
SELECT x, rtrim(x, ' Hd') FROM @texts
SELECT x, trim(BOTH ' Hd' FROM x) FROM @texts
SELECT x, trim(LEADING ' Hd' FROM x) FROM @texts
SELECT x, trim(TRAILING ' Hd' FROM x) FROM @texts
SELECT x, trim(LEADING FROM x) FROM @texts
SELECT x, x || '!' FROM @texts
SELECT x, x || 1 FROM @texts
SELECT x, x || NULL FROM @texts
SELECT x, x || true FROM @texts
SELECT x, concat(x, 1, NULL, true) FROM @texts
SELECT x, concat_ws('-', x, NULL, 2) FROM @texts
SELECT x, concat_ws(NULL, x, NULL, 2) FROM @texts
SELECT x, replace(x, 'o', '0') FROM @texts
SELECT x, replace(x, '', '0') FROM @texts
SELECT x, translate(x, 'loü', '1U') FROM @texts
SELECT x, strpos(x, 'e') FROM @texts
SELECT x, strpos(x, '') FROM @texts
SELECT x, position('世' IN x) FROM @texts
SELECT x, starts_with(x, 'He') FROM @texts
SELECT x, starts_with(x, 'a_') FROM @texts
SELECT x, starts_with(x, '') FROM @texts
? SELECT x, x ^@ 'He' FROM @texts
SELECT x, split_part(x, ',', 1) FROM @texts
SELECT x, split_part(x, ',', -1) FROM @texts
SELECT x, split_part(x, '', 1) FROM @texts
SELECT x, split_part(x, '', -1) FROM @texts
SELECT x, overlay(x PLACING 'XY' FROM 2 FOR 4) FROM @texts
SELECT x, overlay(x PLACING 'XY' FROM 2) FROM @texts
SELECT x, format('%s|%L', x, x) FROM @texts
? SELECT x, format('%10s|%-5s|%1$s%%', x, 'a') FROM @texts
SELECT x, x::varchar(3) FROM @texts
? SELECT x, x::char(3) FROM @texts
SELECT x, x < 'a' FROM @texts
SELECT x, x COLLATE "C" > 'a' FROM @texts
SELECT x, nullif(x, '') FROM @texts
SELECT x, encode(convert_to(x, 'UTF8'), 'hex') FROM @texts
SELECT x, encode(convert_to(x, 'UTF8'), 'base64') FROM @texts
? SELECT x, normalize(x, NFD) FROM @texts
SELECT x, x LIKE '%o%' FROM @texts
SELECT x, x LIKE 'h%' FROM @texts
SELECT x, x LIKE 'one_two' FROM @texts
SELECT x, x LIKE '%\_%' FROM @texts
SELECT x, x NOT LIKE '%o%' FROM @texts
SELECT x, x NOT LIKE 'h%' FROM @texts
SELECT x, x NOT LIKE 'one_two' FROM @texts
SELECT x, x NOT LIKE '%\_%' FROM @texts
SELECT x, x ILIKE '%o%' FROM @texts
SELECT x, x ILIKE 'h%' FROM @texts
SELECT x, x ILIKE 'one_two' FROM @texts
SELECT x, x ILIKE '%\_%' FROM @texts
SELECT x, x LIKE '%\\%' FROM @texts
SELECT x, x LIKE '%\d' FROM @texts
SELECT x, x LIKE 'Gr__e __' FROM @texts
SELECT x, x LIKE '' FROM @texts
SELECT x, x LIKE '%' FROM @texts
SELECT x, x LIKE x FROM @texts
SELECT x, x LIKE NULL FROM @texts
SELECT x, x LIKE '%#%%' ESCAPE '#' FROM @texts
SELECT x, x LIKE '%\d' ESCAPE '' FROM @texts
SELECT x, x LIKE '%\d' ESCAPE '#' FROM @texts
SELECT x, x ILIKE 'GRÜ%' FROM @texts
SELECT x, x ~~ 'H%' FROM @texts
SELECT x, x !~~* 'H%' FROM @texts
SELECT x, x LIKE ANY (ARRAY['H%', '%two']) FROM @texts
SELECT x, x ILIKE ANY (ARRAY['H%', '%two']) FROM @texts
SELECT x, x NOT LIKE ALL (ARRAY['H%', '%two']) FROM @texts
SELECT x, x SIMILAR TO '%(World|two)' FROM @texts
SELECT x, x SIMILAR TO 'Hello' FROM @texts
SELECT x, x SIMILAR TO 'H.*' FROM @texts
SELECT x, x SIMILAR TO '[A-Z]_+' FROM @texts
SELECT x, x SIMILAR TO 'one_two' FROM @texts
SELECT x, x SIMILAR TO '%[0-9]{2}' FROM @texts
SELECT x, x NOT SIMILAR TO 'H%|o%' FROM @texts
? SELECT x, x SIMILAR TO '%#%%' ESCAPE '#' FROM @texts
SELECT x, x ~ 'one.two' FROM @texts
SELECT x, x ~ '^two' FROM @texts
SELECT x, x ~ 'one$' FROM @texts
SELECT x, x ~ '\mtwo\M' FROM @texts
SELECT x, x ~ '\yWorld\y' FROM @texts
SELECT x, x ~ '\bWorld' FROM @texts
SELECT x, x ~ '\d+' FROM @texts
SELECT x, x ~ '^\w+\s\w+$' FROM @texts
SELECT x, x ~ '[[:upper:]]' FROM @texts
SELECT x, x ~ '^[[:alpha:]]+ ' FROM @texts
SELECT x, x ~ '(?i)hello' FROM @texts
SELECT x, x ~ '' FROM @texts
SELECT x, x ~ '(' FROM @texts
SELECT x, x ~ 'one[^x]two' FROM @texts
SELECT x, x ~ '[\d]' FROM @texts
SELECT x, x ~ '%' FROM @texts
SELECT x, x ~ '^(Hello|one)$' FROM @texts
SELECT x, x ~* 'HELLO|GRÜ' FROM @texts
SELECT x, x !~ 'HELLO|GRÜ' FROM @texts
SELECT x, x !~* 'HELLO|GRÜ' FROM @texts
? SELECT x, x ~ '(l)\1' FROM @texts
? SELECT x, x ~ 'o(?= )' FROM @texts
? SELECT x, x ~ '(?n)^two' FROM @texts
? SELECT x, x ~ '\Aone' FROM @texts
? SELECT x, x ~ 'two\Z' FROM @texts
? SELECT x, x ~ '[[:<:]]two' FROM @texts
? SELECT x, x ~ '***=a_b' FROM @texts
? SELECT x, x ~ '\Bd' FROM @texts
? SELECT x, x ~ '\p{L}' FROM @texts
? SELECT x, x ~ '[a&&b]' FROM @texts
? SELECT x, x ~ '\<two' FROM @texts
SELECT x, regexp_replace(x, 'o', '0') FROM @texts
SELECT x, regexp_replace(x, 'o', '0', 'g') FROM @texts
SELECT x, regexp_replace(x, 'O', '0', 'gi') FROM @texts
SELECT x, regexp_replace(x, '(\w+) (\w+)', '\2 \1') FROM @texts
SELECT x, regexp_replace(x, 'o', '[\&]') FROM @texts
SELECT x, regexp_replace(x, 'o', '$1$0') FROM @texts
SELECT x, regexp_replace(x, '(o)', '\1a') FROM @texts
SELECT x, regexp_replace(x, '\s+', ' ', 'g') FROM @texts
SELECT x, regexp_replace(x, 'e.*', '') FROM @texts
SELECT x, regexp_replace(x, '^', '>', 'gn') FROM @texts
SELECT x, regexp_replace(x, 'x*', '-', 'g') FROM @texts
SELECT x, regexp_replace(x, 'o', '\\') FROM @texts
SELECT x, regexp_replace(x, 'o', NULL) FROM @texts
SELECT x, regexp_replace(x, 'o', '0', 'z') FROM @texts
? SELECT x, regexp_replace(x, 'H|Hello', '-') FROM @texts
? SELECT x, regexp_replace(x, 'o', '0', 1, 2) FROM @texts
? SELECT x, regexp_replace(x, 'l+?o*', '-') FROM @texts
SELECT x, regexp_match(x, '(\w+) (\w+)') FROM @texts
SELECT x, regexp_match(x, 'o.') FROM @texts
SELECT x, regexp_match(x, '(z)?(o)') FROM @texts
SELECT x, regexp_match(x, 'HELLO', 'i') FROM @texts
SELECT x, regexp_match(x, 'o', 'g') FROM @texts
SELECT x, regexp_matches(x, '\w+') FROM @texts
SELECT x, regexp_matches(x, '\w+', 'g') FROM @texts
SELECT x, regexp_like(x, 'e.t') FROM @texts
SELECT x, regexp_like(x, 'hello', 'i') FROM @texts
SELECT x, regexp_like(x, '^two', 'n') FROM @texts
SELECT x, regexp_count(x, 'o') FROM @texts
SELECT x, regexp_count(x, '.') FROM @texts
SELECT x, regexp_count(x, 'O', 6, 'i') FROM @texts
SELECT x, regexp_count(x, '') FROM @texts
SELECT x, regexp_count(x, 'o', 0) FROM @texts
SELECT x, regexp_instr(x, 'o') FROM @texts
SELECT x, regexp_instr(x, 'o', 1, 2) FROM @texts
? SELECT x, regexp_instr(x, 'o', 1, 1, 1) FROM @texts
SELECT x, regexp_substr(x, '\w+') FROM @texts
SELECT x, regexp_split_to_array(x, '[ ,]+') FROM @texts
SELECT x, regexp_split_to_table(x, '[ ,]+') FROM @texts
SELECT x, substring(x FROM 'o.') FROM @texts
SELECT x, substring(x FROM '(\w+) ') FROM @texts
? SELECT x, substring(x SIMILAR '%#"o_#"%' ESCAPE '#') FROM @texts

-- Places and lengths beyond either end.
SELECT n, left('Grüße', n) FROM @counts
SELECT n, right('Grüße', n) FROM @counts
SELECT n, repeat('Grüße', n) FROM @counts
SELECT n, substr('Grüße', n) FROM @counts
SELECT n, lpad('Grüße', n) FROM @counts
SELECT n, rpad('Grüße', n) FROM @counts
SELECT n, lpad('abc', n, 'xy') FROM @counts
SELECT n, lpad('abc', n, '') FROM @counts
SELECT n, rpad('abc', n, 'xy') FROM @counts
SELECT n, rpad('abc', n, '') FROM @counts
SELECT n, substr('abcdef', n, 4) FROM @counts
SELECT n, substr('abcdef', 2, n) FROM @counts
SELECT n, substring('abcdef' FROM n FOR 3) FROM @counts
SELECT n, substring('abcdef' FOR abs(n)) FROM @counts
SELECT n, split_part('a,b,c', ',', n) FROM @counts
SELECT n, split_part('a,b,c', ',', nullif(n, 0)) FROM @counts
SELECT n, to_hex(n) FROM @counts
SELECT n, to_hex(n::bigint) FROM @counts
SELECT n, chr(n + 200) FROM @counts
? SELECT n, overlay('abcdef' PLACING 'X' FROM n) FROM @counts

-- Constants.
SELECT E'a\tb\n\\\''
SELECT E'\x41\101\u00fc\q'
SELECT 'a\nb'
SELECT $$it's$$
SELECT $a$ $$ $a$
? SELECT U&'d\0061t\+000061'
? SELECT U&'d!0061' UESCAPE '!'
? SELECT N'a''bc' AS n
SELECT 'a'⏎'b'
SELECT 'a⏎b'
SELECT /* a /* b */ c */ 1 -- d
? SELECT B'101'
? SELECT X'1F'
SELECT chr(0)
SELECT chr(-1)
SELECT chr(1114112)
? SELECT upper('ǆß')
? SELECT lower('İΣ')
SELECT 'ab' LIKE 'a\'
SELECT '\x4142'::bytea
SELECT length('ü'::bytea)
SELECT decode('4142', 'hex')
SELECT decode('QUI=', 'base64')
SELECT decode('zz', 'hex')
SELECT encode(repeat('a', 70)::bytea, 'base64')
? SELECT encode('\x00ff'::bytea, 'escape')
SELECT sha224('abc'::bytea)
SELECT sha256('abc'::bytea)
SELECT sha384('abc'::bytea)
SELECT sha512('abc'::bytea)
SELECT md5('abc'::bytea)
SELECT convert_from('\xc3bc'::bytea, 'UTF8')
SELECT quote_ident('select')
SELECT quote_ident('abc')
SELECT quote_ident('user')
SELECT quote_ident('a"b')
? SELECT parse_ident('A."B c"')
SELECT format('%I', 'A b')
SELECT 'yes'::boolean
SELECT ' t '::boolean
SELECT 'of'::boolean
SELECT 'maybe'::boolean
SELECT 2::boolean
SELECT true::text
SELECT true::int
? SELECT 'a '::char(3) = 'a'::char(2)
? SELECT 'A0EEBC999C0B4EF8BB6D6BB9BD380A11'::uuid
? SELECT '10.1.2.3'::inet << '10.0.0.0/8'

-- The lake's texts.
SELECT seq, statement_text ~* 'select.*from' FROM statements
SELECT seq, statement_text ~* '\mproducts\M' FROM statements
SELECT seq, statement_text ILIKE 'select%from%' FROM statements
SELECT seq, regexp_replace(statement_text, '\s+', ' ', 'g') FROM statements
SELECT seq, left(statement_text, 12) FROM statements
SELECT seq, split_part(actor_user, ':', 2) FROM statements
SELECT seq, actor_user || ' ' || rows FROM statements
SELECT seq, actor_user || ' ' || time FROM statements
SELECT seq, actor_user || ' ' || cancelled FROM statements
SELECT seq, concat(sqlstate, time, cancelled) FROM statements
SELECT gen_random_uuid()::text ~ '^[0-9a-f]{8}-[0-9a-f]{4}-4'
SELECT get_byte('ü'::bytea, 1), num_nonnulls(1, NULL, 'a')
SELECT get_byte('a'::bytea, 1)
SELECT like_escape('a/_\', '/'), similar_to_escape('a%(b|c)_.[%]')
