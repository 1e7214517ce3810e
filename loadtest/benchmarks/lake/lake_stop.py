"""The client of loadtest/run lake-stop. Runs CPU-heavy queries, cancels them, and measures how long the lake's SQL processes stay busy."""
import argparse
import contextlib
import os
import re
import signal
import threading
import time

import psycopg2

from processes import below, busy

# The promised time to stop, and the time after which this script kills the processes, in seconds.
PROMISED, GIVE_UP = 1.0, 4.0
# Processes count as idle after using at most 10% of a core for this many seconds.
QUIET = 0.2


def each(count, part, between=", "):
    """Repeats a fragment, with a different number for `#` each time."""
    return between.join(part.replace("#", str(number)) for number in range(1, count + 1))


def rows(count, columns="n"):
    return f"(SELECT {columns} FROM generate_series(1, {count}) n) t"


def of_long(call):
    """Builds a query that repeats a call on `a`, an 8 MB string, and `b`, a 40 kB string."""
    texts = "repeat('a', 8000000 + n % 2) a, repeat('a', 40000 + n % 2) b"
    return f"SELECT count({call}) FROM {rows(1, texts)}, generate_series(1, 1) m"


def framed(call, frame, count=400_000):
    return f"SELECT count(w) FROM (SELECT {call} OVER (ORDER BY n {frame}) w FROM {rows(count)}) s"


MIXED = "n * 2654435761::bigint % 1000003"
CASES = {
    "parse: attempts": "SELECT " + "cast(" * 24 + "1::enum(" + each(40_000, "'a'") + ") x y",
    "parse: statements": each(4_000, "SELECT " + each(60, "#"), "; "),
    "plan: alternatives": "SELECT count(*) FROM statements WHERE " + each(450, "seq = # AND rows > #", " OR "),
    "plan: conditions": "SELECT count(*) FROM statements WHERE " + each(900, "seq <> #", " AND "),
    "plan: conditions in columns": "SELECT " + each(40, "(" + each(450, "seq = # AND rows > #", " OR ") + ")") + " FROM statements",
    "plan: a list": "SELECT count(*) FROM statements WHERE seq IN (" + each(90_000, "#") + ")",
    "plan: a list of columns": "SELECT count(*) FROM statements WHERE seq IN (" + each(20_000, "rows + #") + ")",
    "plan: a list of rows": "SELECT count(*) FROM statements WHERE (seq, rows) IN (" + each(10_000, "(#, #)") + ")",
    "plan: values": "SELECT count(*) FROM (VALUES " + each(25_000, "(#, 'a#')") + ") v",
    "plan: unions": each(900, "SELECT #, count(*) FROM statements", " UNION ALL "),
    "plan: exceptions": each(900, "SELECT #, seq FROM sessions", " EXCEPT "),
    "plan: joins": "SELECT count(*) FROM statements s0 " + each(63, "JOIN statements s# ON s#.seq = s0.seq", " "),
    "plan: subqueries": "SELECT " + each(300, "(SELECT max(rows) FROM statements o WHERE o.seq = s.seq + #)") + " FROM statements s",
    "plan: steps": "WITH s0 AS (SELECT * FROM statements), "
    + ", ".join(f"s{at} AS (SELECT * FROM s{at - 1} WHERE seq <> {at})" for at in range(1, 150)) + " SELECT * FROM s149",
    "plan: aggregates": "SELECT " + each(1_600, "avg(rows + #)") + " FROM statements GROUP BY actor_user",
    "plan: keys": "SELECT count(*) FROM statements GROUP BY " + each(1_600, "rows + #"),
    "plan: orders": "SELECT seq FROM statements ORDER BY " + each(1_600, "rows % #"),
    "plan: windows": "SELECT " + each(300, "rank() OVER (ORDER BY rows % #)") + " FROM statements",
    "plan: cube": "SELECT count(*) FROM " + rows(100_000) + " GROUP BY CUBE (" + each(12, "n % #") + ")",
    "plan: patterns": "SELECT " + each(1_000, r"actor_user ~ '\w{200}#'") + " FROM statements",
    "plan: constants": "SELECT " + each(1_000, "md5(repeat('a', 100000 + #))"),
    "plan: explained": "EXPLAIN VERBOSE " + each(200, "SELECT * FROM statements WHERE seq = #", " UNION ALL "),
    "text: one search": "SELECT regexp_count(repeat('ab', 500000 * n), '(?:.{200}){20}c') FROM generate_series(1, 1) n",
    "text: one match": of_long("a ~ '(?:.{200}){20}[bc]'"),
    "text: groups": of_long("regexp_match(a, '^" + "(a*)" * 60 + "$')"),
    "text: like": of_long("a LIKE '%" + "_" * 5_000 + "b%'"),
    "text: like a column": of_long("a LIKE '%_' || b || 'b%'"),
    "text: ilike": of_long("a ILIKE '%' || b || 'b%'"),
    "text: position": of_long("strpos(a, b || 'b')"),
    "text: translate": of_long("translate(a, translate(b, 'a', 'é'), b)"),
    "text: digests": of_long("greatest(" + each(500, "ascii(md5(right(a, -#)))") + ")"),
    "text: comparisons": of_long("greatest(" + each(1_500, "(a < b)::int + length(a) + #") + ")"),
    "text: formats": of_long("to_char(now() + m * interval '1s', a)"),
    "text: json": "SELECT j @> j FROM (SELECT to_jsonb(array_agg(n)) j FROM " + rows(300_000) + ") s",
    "text: lists": "SELECT a <@ a, a && b FROM (SELECT array_agg(n) a, array_agg(-n) b FROM " + rows(300_000) + ") s",
    "text: a list beside rows": "SELECT count(*) FROM " + rows(1_000_000) + " WHERE -n = ANY ((SELECT array_agg(n) FROM " + rows(200_000) + ")::int[])",
    "rows: join": "SELECT count(*) FROM generate_series(1, 100000) a JOIN generate_series(1, 1000000000) b ON a + b = -7",
    "rows: join of equals": f"SELECT count(*) FROM {rows(3_000_000)} JOIN generate_series(1, 3000000) b ON n % 2 = b % 2 AND n + b = -7",
    "rows: full join": f"SELECT count(*) FROM {rows(30_000_000)} FULL JOIN generate_series(1, 30000000) b ON n % 2 = b % 2 AND n + b = -7",
    "rows: sort": f"SELECT max(k) FROM (SELECT k FROM {rows(100_000_000, MIXED + ' k')} ORDER BY k OFFSET 1) s",
    "rows: groups": f"SELECT count(*) FROM (SELECT DISTINCT n, n + 1 FROM {rows(100_000_000)}) s",
    "rows: percentiles": f"SELECT {each(20, 'percentile_disc(0.#) WITHIN GROUP (ORDER BY k)')} FROM {rows(8_000_000, MIXED + ' k')}",
    "rows: sorted list": f"SELECT cardinality(array_agg(n ORDER BY {MIXED})) FROM {rows(900_000)}",
    "rows: different texts": f"SELECT length(string_agg(DISTINCT md5(n::text), '')) FROM {rows(400_000)}",
    "rows: recursion": "WITH RECURSIVE r(n) AS (SELECT 1::bigint UNION ALL SELECT n + 1 FROM r) SELECT count(*) FROM r",
    "rows: nothing but numbers": "SELECT count(*) FROM generate_series(1, 1000000000000) n WHERE n < 0",
    "rows: unnested": f"SELECT count(*) FROM (SELECT generate_series(1, 1000 + n % 2) FROM {rows(100_000_000)}) s",
    "window: to the end": framed("max(-n)", "ROWS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING", 8_000_000),
    "window: many": "SELECT " + each(20, "max(w#)") + " FROM (SELECT " + each(20, "min(n + #) OVER (ORDER BY n ROWS BETWEEN # PRECEDING AND UNBOUNDED FOLLOWING) w#") + f" FROM {rows(400_000)}) s",
    "window: partitions": f"SELECT max(w) FROM (SELECT count(*) OVER (PARTITION BY n) w FROM {rows(5_000_000)}) s",
    "window: ranks": framed("cume_dist()", "", 8_000_000),
    "window: range": framed("sum(n)", "RANGE BETWEEN 1000000 PRECEDING AND 1000000 FOLLOWING", 3_000_000),
    "window: groups": framed("nth_value(n, 5)", "GROUPS BETWEEN 100000 PRECEDING AND UNBOUNDED FOLLOWING", 3_000_000),
    "window: far ahead": framed("lead(n, 3000000)", "", 8_000_000),
    "window: lists": framed("cardinality(array_agg(n)", "ROWS UNBOUNDED PRECEDING)", 20_000),
    "window: different": framed("count(DISTINCT n)", "ROWS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING"),
}


def busy_for():
    """Returns the seconds until all SQL processes are idle. Starting a new process counts as work."""
    lake, begun, used, looks = os.environ["WRIT_PID_LAKE"], time.monotonic(), {}, []
    while (now := time.monotonic() - begun) < GIVE_UP:
        for pid in below(lake):
            with contextlib.suppress(OSError):
                used[pid] = busy(pid)
        looks.append((now, sum(used.values())))
        earlier = [look for look in looks if look[0] <= now - QUIET]
        if earlier and looks[-1][1] - earlier[-1][1] <= QUIET / 10:
            return earlier[-1][0]
        time.sleep(0.02)
    for pid in below(lake):
        os.kill(pid, signal.SIGKILL)
    return GIVE_UP


def cancelled(sql, after):
    """Cancels a statement after a delay. Returns how long the lake stays busy (None if the statement had finished), and how it ended."""
    connection, ended = psycopg2.connect(os.environ["WRIT_LAKE_URL"]), ["answered"]
    connection.autocommit = True

    def ask():
        try:
            connection.cursor().execute(sql)
        except psycopg2.Error as error:
            ended[0] = "cancelled" if error.pgcode == "57014" else f"{error.pgcode}: {str(error).splitlines()[0][:90]}"

    asking = threading.Thread(target=ask)
    asking.start()
    asking.join(after)
    if not asking.is_alive():
        return None, ended[0]
    connection.cancel()
    seconds = busy_for()
    asking.join()
    # The session must still be usable.
    return GIVE_UP if connection.closed else seconds, ended[0]


def main():
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("--only", default="", metavar="REGEX", help="the cases to run")
    arguments.add_argument("--after", default=[0.1, 0.4, 1.0, 2.5], nargs="+", type=float, metavar="SECONDS", help="when to cancel")
    given, worst = arguments.parse_args(), {}
    for name, sql in CASES.items():
        if not re.search(given.only, name):
            continue
        seconds = []
        for after in given.after:
            took, end = cancelled(sql, after)
            seconds += [] if took is None else [took]
            if end != "cancelled":
                break
        if not seconds:
            print(f"{name:28}    -     {end}", flush=True)
            continue
        worst[name] = max(seconds)
        print(f"{name:28} {worst[name]:4.1f} s {'!' if worst[name] > PROMISED else ' '} {'' if end == 'cancelled' else end}", flush=True)
    late = [name for name, seconds in worst.items() if seconds > PROMISED]
    print(f"{len(worst) - len(late)} of {len(worst)} cancelled statements stopped within {PROMISED:.0f} s; the slowest took {max(worst.values(), default=0):.1f} s")
    return bool(late)


if __name__ == "__main__":
    raise SystemExit(main())
