-- Times, dates and intervals. Berlin's clocks changed on 31 March and 27 October 2024.
@instants = (VALUES (timestamptz '2024-03-31 00:30:15.123456+00'), ('2024-10-27 01:30:00+00'), ('2021-01-03 23:59:59.5+00'), ('1969-12-31 12:00:00+00'), (NULL)) v(x)
@locals = (VALUES (timestamp '2024-03-31 02:30:00'), ('2024-10-27 02:30:00.25'), ('2000-01-31 00:00:00'), (NULL)) v(x)
@dates = (VALUES (date '2024-02-29'), ('2021-01-03'), ('1999-12-31'), (NULL)) v(x)
@spans = (VALUES (interval '1 year 2 months 3 days 04:05:06.5'), ('-1 day 2 hours'), ('36 hours'), ('0'), ('-90 minutes'), (NULL)) v(x)
SELECT x, extract(year FROM x) FROM @instants
SELECT x, extract(quarter FROM x) FROM @instants
SELECT x, extract(month FROM x) FROM @instants
SELECT x, extract(week FROM x) FROM @instants
SELECT x, extract(day FROM x) FROM @instants
SELECT x, extract(hour FROM x) FROM @instants
SELECT x, extract(minute FROM x) FROM @instants
SELECT x, extract(second FROM x) FROM @instants
SELECT x, extract(milliseconds FROM x) FROM @instants
SELECT x, extract(microseconds FROM x) FROM @instants
SELECT x, extract(dow FROM x) FROM @instants
SELECT x, extract(isodow FROM x) FROM @instants
SELECT x, extract(doy FROM x) FROM @instants
SELECT x, extract(isoyear FROM x) FROM @instants
SELECT x, extract(epoch FROM x) FROM @instants
SELECT x, extract(decade FROM x) FROM @instants
SELECT x, extract(century FROM x) FROM @instants
SELECT x, extract(millennium FROM x) FROM @instants
SELECT x, extract(timezone FROM x) FROM @instants
? SELECT x, extract(julian FROM x) FROM @instants
? SELECT x, extract(timezone_hour FROM x) FROM @instants
? SELECT x, extract(timezone_minute FROM x) FROM @instants
SELECT x, date_part('second', x) FROM @instants
SELECT x, date_part('epoch', x) FROM @instants
SELECT x, date_part('dow', x) FROM @instants
SELECT x, date_part('HOUR', x) FROM @instants
SELECT x, date_part('years', x) FROM @instants
SELECT x, date_part('nonsense', x) FROM @instants
! SELECT x, extract(epoch FROM x) FROM @instants
! SELECT x, extract(second FROM x) FROM @instants
SELECT x, date_trunc('year', x) FROM @instants
SELECT x, date_trunc('quarter', x) FROM @instants
SELECT x, date_trunc('month', x) FROM @instants
SELECT x, date_trunc('week', x) FROM @instants
SELECT x, date_trunc('day', x) FROM @instants
SELECT x, date_trunc('hour', x) FROM @instants
SELECT x, date_trunc('minute', x) FROM @instants
SELECT x, date_trunc('second', x) FROM @instants
SELECT x, date_trunc('milliseconds', x) FROM @instants
SELECT x, date_trunc('nonsense', x) FROM @instants
? SELECT x, date_trunc('decade', x) FROM @instants
? SELECT x, date_trunc('century', x) FROM @instants
? SELECT x, date_trunc('millennium', x) FROM @instants
SELECT x, date_trunc('day', x, 'Asia/Tokyo') FROM @instants
SELECT x, date_bin('15 minutes', x, timestamptz '2001-01-01') FROM @instants
SELECT x, date_bin(interval '7 days', x, timestamptz '2001-01-01') FROM @instants
SELECT x, date_bin('1 month', x, timestamptz '2001-01-01') FROM @instants
SELECT x, date_bin('0 s', x, timestamptz '2001-01-01') FROM @instants
SELECT x, x AT TIME ZONE 'UTC' FROM @instants
SELECT x, x AT TIME ZONE 'Europe/Berlin' FROM @instants
SELECT x, x AT TIME ZONE '+02' FROM @instants
SELECT x, x AT TIME ZONE 'Nowhere' FROM @instants
? SELECT x, x AT TIME ZONE 'EST' FROM @instants
? SELECT x, x AT TIME ZONE 'UTC+3' FROM @instants
? SELECT x, x AT TIME ZONE interval '2 hours' FROM @instants
SELECT x, timezone('Asia/Kolkata', x) FROM @instants
SELECT x, x::date FROM @instants
SELECT x, x::time FROM @instants
SELECT x, x::timestamp FROM @instants
SELECT x, x::text FROM @instants
SELECT x, x::timestamptz(0) FROM @instants
SELECT x, date(x) FROM @instants
SELECT x, x + interval '1 month 1 hour' FROM @instants
SELECT x, x - interval '1 month 1 hour' FROM @instants
SELECT x, x + '1 day' FROM @instants
SELECT x, x - timestamptz '2024-01-01' FROM @instants
SELECT x, extract(epoch FROM x - timestamptz '2024-01-01') FROM @instants
SELECT x, extract(day FROM x - timestamptz '2024-01-01') FROM @instants
SELECT x, extract(hour FROM x - timestamptz '2024-01-01') FROM @instants
SELECT x, extract(second FROM x - timestamptz '2024-01-01') FROM @instants
SELECT x, age(x, timestamptz '2020-02-29 12:00') FROM @instants
SELECT x, x BETWEEN '2024-03-31' AND '2024-04-01' FROM @instants
? SELECT x, isfinite(x) FROM @instants
? SELECT x, (x, interval '1 day') OVERLAPS (timestamptz '2024-03-31', timestamptz '2024-04-02') FROM @instants
SELECT x, to_char(x, 'YYYY-MM-DD HH24:MI:SS.MS') FROM @instants
SELECT x, to_char(x, 'Day Dy DAY D DDD') FROM @instants
SELECT x, to_char(x, 'FMMonth FMDD, YY') FROM @instants
SELECT x, to_char(x, 'Mon MONTH mon') FROM @instants
SELECT x, to_char(x, 'HH12:MI AM') FROM @instants
SELECT x, to_char(x, 'IYYY-IW-ID') FROM @instants
SELECT x, to_char(x, 'Q W WW') FROM @instants
SELECT x, to_char(x, 'YYYY"T"US TZ OF') FROM @instants
SELECT x, to_char(x, '%Y') FROM @instants
? SELECT x, to_char(x, 'DDth') FROM @instants
? SELECT x, to_char(x, 'J CC RM') FROM @instants
? SELECT x, to_char(x, 'SSSS FF3 TZH:TZM') FROM @instants
SELECT x, extract(year FROM x) FROM @locals
SELECT x, extract(week FROM x) FROM @locals
SELECT x, extract(hour FROM x) FROM @locals
SELECT x, extract(second FROM x) FROM @locals
SELECT x, extract(epoch FROM x) FROM @locals
SELECT x, extract(dow FROM x) FROM @locals
? SELECT x, extract(timezone FROM x) FROM @locals
SELECT x, date_trunc('week', x) FROM @locals
SELECT x, date_bin('1 hour', x, timestamp '2030-01-01 00:10') FROM @locals
SELECT x, x AT TIME ZONE 'Europe/Berlin' FROM @locals
SELECT x, x AT TIME ZONE 'UTC' AT TIME ZONE 'America/New_York' FROM @locals
SELECT x, x::text FROM @locals
SELECT x, x::timestamptz FROM @locals
SELECT x, x::date FROM @locals
SELECT x, x + interval '1 month' FROM @locals
SELECT x, x - date '2024-01-01' FROM @locals
SELECT x, extract(year FROM x) FROM @dates
SELECT x, extract(quarter FROM x) FROM @dates
SELECT x, extract(month FROM x) FROM @dates
SELECT x, extract(week FROM x) FROM @dates
SELECT x, extract(day FROM x) FROM @dates
SELECT x, extract(dow FROM x) FROM @dates
SELECT x, extract(isodow FROM x) FROM @dates
SELECT x, extract(doy FROM x) FROM @dates
SELECT x, extract(isoyear FROM x) FROM @dates
SELECT x, extract(epoch FROM x) FROM @dates
? SELECT x, extract(hour FROM x) FROM @dates
SELECT x, date_part('hour', x) FROM @dates
SELECT x, date_trunc('month', x) FROM @dates
SELECT x, x + 1 FROM @dates
SELECT x, x - 30 FROM @dates
SELECT x, x - date '2024-01-01' FROM @dates
SELECT x, x + interval '1 year' FROM @dates
SELECT x, x - interval '1 hour' FROM @dates
SELECT x, x + time '10:00' FROM @dates
SELECT x, to_char(x, 'DD.MM.YYYY HH24') FROM @dates
SELECT x, x::timestamptz FROM @dates
SELECT x, x::text FROM @dates
SELECT x, age(x, date '2000-03-31') FROM @dates
SELECT x, x < timestamptz '2024-02-29 00:00:01' FROM @dates
SELECT x, extract(year FROM x) FROM @spans
SELECT x, extract(month FROM x) FROM @spans
SELECT x, extract(day FROM x) FROM @spans
SELECT x, extract(hour FROM x) FROM @spans
SELECT x, extract(minute FROM x) FROM @spans
SELECT x, extract(second FROM x) FROM @spans
SELECT x, extract(milliseconds FROM x) FROM @spans
SELECT x, extract(epoch FROM x) FROM @spans
SELECT x, -x FROM @spans
SELECT x, x * 2 FROM @spans
SELECT x, x * 1.5 FROM @spans
SELECT x, x / 7 FROM @spans
SELECT x, x / 0 FROM @spans
SELECT x, x + interval '1 day' FROM @spans
SELECT x, x > interval '1 day' FROM @spans
SELECT x, x = interval '1 day 12 hours' FROM @spans
SELECT x, x < '1 hour' FROM @spans
SELECT x, x::text FROM @spans
? SELECT x, justify_hours(x) FROM @spans
? SELECT x, justify_days(x) FROM @spans
? SELECT x, justify_interval(x) FROM @spans
SELECT x, date_trunc('hour', x) FROM @spans
SELECT x, to_char(x, 'HH24:MI:SS') FROM @spans
SELECT x, timestamptz '2024-01-31' + x FROM @spans

-- What is read as a time.
SELECT timestamptz '2024-01-02'
SELECT timestamptz '2024-01-02T03:04:05Z'
SELECT timestamptz '2024-01-02 03:04'
SELECT timestamptz '2024-01-02 03:04:05+05:30'
SELECT timestamptz '2024-01-02 03:04:05 -08'
SELECT timestamptz '2024-01-02 03:04:05 UTC'
SELECT timestamptz '2024-01-02 03:04:05 Europe/Berlin'
SELECT timestamptz '2024-1-2 3:04:05'
SELECT timestamptz '2024-01-02 03:04:05.1234567'
SELECT timestamptz '2024-02-30'
SELECT timestamptz '9999-12-31'
SELECT timestamptz '0001-01-01'
SELECT timestamptz 'nonsense'
SELECT timestamptz '1700000000'
? SELECT timestamptz 'Jan 2 2024'
? SELECT timestamptz '01/02/2024'
? SELECT timestamptz '20240102'
? SELECT timestamptz '2024-01-02 24:00:00'
? SELECT timestamptz '2024-01-02 23:59:60'
? SELECT timestamptz 'epoch'
? SELECT timestamptz 'infinity'
? SELECT timestamptz '2024-01-02 03:04 PM PST'
? SELECT timestamptz '0044-03-15 BC'
SELECT timestamp '2024-01-02 03:04:05+05'
SELECT date '2024-01-02 23:00-05'
SELECT date '2023-02-29'
SELECT date '20240102'
SELECT time '10:30'
SELECT time '25:00'
SELECT time '23:30' + interval '1 hour'
SELECT time '10:00' - time '11:30'
SELECT interval '1'
SELECT interval '1.5 days'
SELECT interval '1.5 months'
SELECT interval '2 weeks'
SELECT interval '1h 30m'
SELECT interval '1 d'
SELECT interval '90 min'
SELECT interval '01:02:03'
SELECT interval '1:30'
SELECT interval '1 day ago'
SELECT interval '100 ms'
SELECT interval '1 mon -1 day'
SELECT interval '-1 day -01:00'
SELECT interval '25 months'
SELECT interval 'P1DT2H'
SELECT interval 'nonsense'
SELECT interval '2' DAY
SELECT interval '2' HOUR
? SELECT interval '1-2' YEAR TO MONTH
? SELECT interval '1 02:03' DAY TO MINUTE
SELECT '7 days'::interval
SELECT (3 || ' days')::interval
SELECT to_timestamp(0)
SELECT to_timestamp(1700000000.5)
SELECT to_timestamp(-1)
SELECT to_timestamp('2024-01-02 15:04', 'YYYY-MM-DD HH24:MI')
SELECT to_timestamp('02 Jan 2024', 'DD Mon YYYY')
SELECT to_timestamp('2024-13-01', 'YYYY-MM-DD')
SELECT to_date('02.01.2024', 'DD.MM.YYYY')
SELECT to_date('20240102', 'YYYYMMDD')
SELECT to_date('2024-02', 'YYYY-MM')
SELECT to_date('2024-02-30', 'YYYY-MM-DD')
SELECT make_date(2024, 2, 29)
SELECT make_date(2024, 2, 30)
? SELECT make_date(-1, 1, 1)
SELECT make_time(1, 2, 3.5)
SELECT make_time(1, 2, 3)
SELECT make_time(25, 0, 0)
SELECT make_timestamp(2024, 1, 2, 3, 4, 5.5)
SELECT make_timestamptz(2024, 1, 2, 3, 4, 5.5)
SELECT make_interval(days => 3)
SELECT make_interval(0, 1, 0, 2)
SELECT make_interval(secs => 1.5)
SELECT now() = current_timestamp
SELECT now() = transaction_timestamp()
SELECT current_date = now()::date
SELECT localtimestamp = now()::timestamp
SELECT now() - (now() - interval '1 day')
SELECT * FROM generate_series(timestamptz '2024-01-31', timestamptz '2024-05-01', interval '1 month')
SELECT * FROM generate_series(date '2024-01-01', date '2024-01-03', interval '1 day')
SELECT * FROM generate_series(timestamp '2024-01-02', '2024-01-01', '-12 hours')
SELECT * FROM generate_series(1, 10, 4)
SELECT * FROM generate_series(3, 1)
SELECT * FROM generate_series(1, 3, 0)
SELECT * FROM generate_series(1, NULL)
SELECT * FROM generate_series(0, 1, 0.25)

-- In another zone.
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, x::text FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, x::date FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, x::timestamp FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, x::time FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, extract(hour FROM x) FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, extract(day FROM x) FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, extract(timezone FROM x) FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, extract(epoch FROM x) FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, date_trunc('day', x) FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, date_trunc('hour', x) FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, x + interval '1 day' FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, x + interval '24 hours' FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, to_char(x, 'DD HH24 TZ OF') FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, x AT TIME ZONE 'UTC' FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, x >= '2021-01-04' FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, x >= date '2021-01-04' FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, x >= timestamp '2021-01-04' FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, date_bin('1 day', x, '2001-01-01') FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x, concat(x) FROM @instants
SET TIME ZONE 'Europe/Berlin' ;; SELECT x::timestamptz FROM @locals
SET TIME ZONE 'Europe/Berlin' ;; SELECT x::timestamptz FROM @dates
SET TIME ZONE 'Europe/Berlin' ;; SELECT x::text::timestamptz FROM @locals
SET TIME ZONE 'Europe/Berlin' ;; SELECT extract(epoch FROM x) FROM @locals
SET TIME ZONE 'Europe/Berlin' ;; SELECT date_trunc('month', x) FROM @dates
SET TIME ZONE 'Europe/Berlin' ;; SELECT to_timestamp(0)
SET TIME ZONE 'Europe/Berlin' ;; SELECT make_timestamptz(2024, 7, 1, 0, 0, 0)
SET TIME ZONE 'Europe/Berlin' ;; SELECT * FROM generate_series(timestamptz '2024-03-30', '2024-04-01', interval '1 day')
SET TIME ZONE 'Europe/Berlin' ;; SELECT seq, time, time::timestamp, time::text, date_trunc('day', time) FROM statements
SELECT seq, ended_at - time FROM statements
SELECT seq, extract(second FROM ended_at - time) FROM statements
SELECT seq, extract(epoch FROM time) FROM statements
SELECT seq, time + duration_us * interval '1 microsecond' FROM statements
SELECT seq, age(ended_at, time) FROM statements
SELECT seq, ended_at - time > interval '1 ms' FROM statements
SELECT max(ended_at - time) FROM statements
SELECT sum(ended_at - time) FROM statements
SELECT avg(ended_at - time) FROM statements
SELECT min(x) FROM @spans
SELECT max(x) FROM @spans
SELECT sum(x) FROM @spans
SELECT avg(x) FROM @spans
SELECT x FROM @spans ORDER BY x
-- Hours of one day, in which the clocks are set, and of days between which they are set and set back.
SELECT extract(hour FROM t AT TIME ZONE 'Europe/Berlin') FROM (VALUES ('2026-03-29 00:30Z'::timestamptz), ('2026-03-29 01:30Z'), (NULL)) v(t)
SET TIME ZONE 'Europe/Berlin'; SELECT extract(hour FROM t), extract(dow FROM t) FROM (VALUES ('1969-01-01 22:30Z'::timestamptz), ('2026-07-01 22:30Z'), ('2026-12-01 22:30Z')) v(t)
