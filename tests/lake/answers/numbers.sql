-- Numbers: ranges, rounding, scale and the domains of functions.
@integers = (VALUES (-7), (-1), (0), (2), (15), (NULL)) v(x)
@decimals = (VALUES (-2.5), (-0.5), (0.0), (0.5), (1.5), (2.5), (1234.567), (NULL)) v(x)
@floats = (VALUES (-0.5::float8), (0), (0.25), (0.5), (1), (NULL)) v(x)
@largest = (VALUES (2147483647, 9223372036854775807), (1, 1)) v(i, b)
SELECT x, x / 2 FROM @integers
SELECT x, x % 2 FROM @integers
SELECT x, x & 2 FROM @integers
SELECT x, x | 2 FROM @integers
SELECT x, x # 2 FROM @integers
SELECT x, x << 2 FROM @integers
SELECT x, x >> 2 FROM @integers
SELECT x, x ^ 2 FROM @integers
SELECT x, 10 / x FROM @integers
SELECT x, 10 % x FROM @integers
SELECT x, 10 / nullif(x, 0) FROM @integers
SELECT x, x / 2.0 FROM @integers
SELECT x, x / 0.0 FROM @integers
SELECT x, x::float8 / 0 FROM @integers
SELECT x, 100.0 * x / 7 FROM @integers
SELECT x, -x FROM @integers
? SELECT x, ~x FROM @integers
? SELECT x, @ x FROM @integers
SELECT x, abs(x) FROM @integers
SELECT x, sign(x) FROM @integers
SELECT x, sqrt(x) FROM @integers
SELECT x, ln(x) FROM @integers
SELECT x, cbrt(x) FROM @integers
SELECT x, exp(x) FROM @integers
SELECT x, round(x) FROM @integers
SELECT x, ceil(x) FROM @integers
SELECT x, trunc(x) FROM @integers
SELECT x, mod(x, 4) FROM @integers
SELECT x, div(x, 4) FROM @integers
SELECT x, gcd(x, 4) FROM @integers
SELECT x, lcm(x, 4) FROM @integers
SELECT x, power(x, 4) FROM @integers
SELECT x, pow(x, 4) FROM @integers
SELECT x, greatest(x, 4) FROM @integers
SELECT x, least(x, 4) FROM @integers
SELECT x, power(2, x) FROM @integers
SELECT x, round(x, -1) FROM @integers
? SELECT x, factorial(x) FROM @integers
? SELECT x, factorial(abs(x) + 10) FROM @integers
SELECT x, width_bucket(x, 0, 10, 5) FROM @integers
! SELECT x, x::numeric(6, 2) FROM @integers
! SELECT x, round(100.0 * x / 7, 2) FROM @integers
SELECT x, x = 2.0 FROM @integers
SELECT x, x IN (2.4, 15) FROM @integers
SELECT x, x > 1.5 FROM @integers
SELECT x, round(x) FROM @decimals
SELECT x, ceil(x) FROM @decimals
SELECT x, ceiling(x) FROM @decimals
SELECT x, floor(x) FROM @decimals
SELECT x, trunc(x) FROM @decimals
SELECT x, abs(x) FROM @decimals
SELECT x, sign(x) FROM @decimals
! SELECT round(x, 2) FROM @decimals
! SELECT round(x, -1) FROM @decimals
! SELECT trunc(x, 2) FROM @decimals
! SELECT trunc(x, -1) FROM @decimals
SELECT x, x::int FROM @decimals
SELECT x, x::bigint FROM @decimals
SELECT x, x::float8::int FROM @decimals
-- In the lake all values of a column have the same decimals, and a quotient has up to 18.
SELECT x::numeric(8, 3)::text FROM @decimals
SELECT x, x::numeric(5, 1) FROM @decimals
SELECT x, x::numeric(3, 1) FROM @decimals
SELECT x, round(x::float8) FROM @decimals
SELECT x, x % 2 FROM @decimals
SELECT x, x / 3 FROM @decimals
SELECT x, x * x FROM @decimals
? SELECT x, scale(x) FROM @decimals
SELECT x, to_char(x, '9999.99') FROM @decimals
SELECT x, to_char(x, 'FM9,990.00') FROM @decimals
SELECT x, to_char(x, '0000') FROM @decimals
SELECT x, to_char(x, 'S999D9') FROM @decimals
SELECT x, to_char(x, '9999MI') FROM @decimals
SELECT x, sin(x) FROM @floats
SELECT x, cos(x) FROM @floats
SELECT x, tan(x) FROM @floats
SELECT x, cot(x) FROM @floats
SELECT x, asin(x) FROM @floats
SELECT x, acos(x) FROM @floats
SELECT x, atan(x) FROM @floats
SELECT x, sinh(x) FROM @floats
SELECT x, cosh(x) FROM @floats
SELECT x, tanh(x) FROM @floats
SELECT x, asinh(x) FROM @floats
SELECT x, atanh(x) FROM @floats
SELECT x, degrees(x) FROM @floats
SELECT x, radians(x) FROM @floats
SELECT x, exp(x) FROM @floats
SELECT x, ln(x) FROM @floats
SELECT x, log(x) FROM @floats
SELECT x, acosh(x + 2) FROM @floats
SELECT x, ln(x + 2) FROM @floats
SELECT x, log(x + 2) FROM @floats
SELECT x, log10(x + 2) FROM @floats
SELECT x, sqrt(x + 2) FROM @floats
SELECT x, atan2(x, -1) FROM @floats
! SELECT x, x::text FROM @floats
SELECT i + 1 FROM @largest
SELECT i * 2 FROM @largest
SELECT b + 1 FROM @largest
SELECT b * 2 FROM @largest
SELECT -i - 2 FROM @largest
SELECT -b - 2 FROM @largest
SELECT i + 1::bigint FROM @largest
SELECT b::int FROM @largest
SELECT i::smallint FROM @largest
SELECT abs(-i - 1) FROM @largest
SELECT (-b - 1) / -1 FROM @largest
! SELECT sum(i) FROM @largest
! SELECT sum(b) FROM @largest
! SELECT b::numeric + 1 FROM @largest
? SELECT lcm(b, 2) FROM @largest
! SELECT b * 1.0 FROM @largest

-- Constants.
SELECT 2147483647 + 1
SELECT 9223372036854775807 + 1
SELECT 32767::smallint + 1::smallint
! SELECT 9223372036854775808
SELECT 1 / 0
SELECT 1.0 / 0
SELECT 1 / 3.0
SELECT 2::numeric / 3
SELECT 0.1 + 0.2 = 0.3
! SELECT 0.1 + 0.2
! SELECT 1.50
! SELECT 1.50 * 2.0
! SELECT 1e3
! SELECT 1.5e-3
! SELECT .5
! SELECT 1.10::text
! SELECT round(2.675, 2)
! SELECT round(5, 2)
! SELECT 1.23456789012345::numeric
! SELECT '1.50'::numeric
SELECT 10 / 4.0
SELECT 1::numeric / 3
? ! SELECT 123456789012345678901234567890123456789012345 + 1
? ! SELECT trim_scale(1.500)
! SELECT 1e15::float8
! SELECT 1e14::float8
! SELECT 1e-5::float8
! SELECT 1e100::float8
! SELECT '-0'::float8
! SELECT 'NaN'::float8
! SELECT '-inf'::float8
! SELECT 100::float8
! SELECT 0.1::real
! SELECT 1e20::float8::text
! SELECT 0.1::float8 + 0.2
SELECT 1e308::float8 * 10
? SELECT '1e400'::float8
? SELECT 1e300::float8::real
? SELECT 'NaN'::numeric
? SELECT exp(-1000::float8)
SELECT 'NaN'::float8::int
SELECT 'NaN'::float8 > 1
SELECT '-0'::float8 = 0
SELECT ' 12 '::int
SELECT '1.5'::int
SELECT ''::int
SELECT '+3'::int
SELECT '3000000000'::int
SELECT sqrt(-1)
SELECT ln(0)
SELECT log(-1)
SELECT log(100)
SELECT log(2, 8)
SELECT log(1, 8)
SELECT asin(2)
SELECT acos(2)
SELECT acosh(0)
SELECT atanh(2)
SELECT exp(1000::float8)
SELECT power(0, -1)
SELECT power(-8, 0.5)
SELECT power(10::float8, 400)
SELECT power(2, 64)
SELECT power(1.5, 2)
SELECT pi()
SELECT mod(1, 0)
SELECT gcd(0, 0)
SELECT random() < 1
? SELECT |/ 16
? SELECT sind(30)
? SELECT to_char(12, 'RN')
? SELECT to_number('1,234.5', '9,999.9')
SELECT pg_size_pretty(1023::bigint)
SELECT pg_size_pretty(10240::bigint)
SELECT pg_size_pretty(123456789::bigint)
SELECT pg_size_pretty(-20000::bigint)
SELECT seq, duration_us / 1000 FROM statements
SELECT seq, duration_us / 1000.0 FROM statements
! SELECT seq, round(duration_us / 1000.0, 1) FROM statements
SELECT seq, bytes / rows FROM statements
SELECT seq, bytes / nullif(rows, 0) FROM statements
SELECT seq, pg_size_pretty(bytes * 1000) FROM statements
-- A `real` is compared with other numbers as `double precision`, but with a list of constants as itself.
SELECT x = 0.1, x > 0.1, x = '0.1', x BETWEEN 0 AND 0.1, x IS DISTINCT FROM 0.1, nullif(x, 0.1), CASE x WHEN 0.1 THEN 1 END FROM (VALUES (0.1::real)) t(x)
SELECT x IN (0.1), x IN (0.1, 0.2), x IN (y, 5), x = ANY (ARRAY[0.1, 0.2]), x = ANY (l), x = ANY ('{0.1}'), x IN (SELECT 0.1) FROM (VALUES (0.1::real, 0.1, ARRAY[0.1])) t(x, y, l)
SELECT 16777216::real = 16777217, 16777217 IN (16777216::real, 1), greatest(0.1::real, 0.1)
SELECT 5::real / 3, 16777217 * 1::real, 0.1::real + 0.1, 5::real / '3', 5::real / 3::real, CASE 0.1::real WHEN 1 THEN 0 WHEN '0.1' THEN 1 END
