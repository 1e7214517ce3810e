"""Checks with psql: every describe command, cursors, and COPY TO."""
import functools
import glob
import re
import subprocess

from common import JUDGED, Check, Failed

# Debian's `psql` is a script that takes longer to find the program than the program takes.
PSQL = max(glob.glob("/usr/lib/postgresql/*/bin/psql"), default="psql")
ECHOED = re.compile(r"^/?\*+ QUERY \*+\n(.*?)\n\*{20,}/?\n\n", re.M | re.S)
TABLES = """access approvals checkpoints connections_refused control_events decisions detection_runs disclosures erasures facts flows gaps
ocsf_datastore_activity questions records retirement runs server_sessions sessions statements witnessed_checkpoints witnesses""".split()
ROWS = "SELECT statement_id, time, statement_text, rows, rewritten, sqlstate FROM statements ORDER BY lake_index"
IDS = "SELECT statement_id FROM statements ORDER BY lake_index"
ALL_TABLES = "".join(rf"(?=[\s\S]*^public\|{table}\|)" for table in TABLES)
TIME = r"^time\|timestamp with time zone\|"
# What the output has to have, where owners, sizes and the like keep it from being the same.
SHOWS = {
    **dict.fromkeys([r"\d", r"\d+", r"\dt", r"\dt+", r"\dt public.*", r"\dt *.*", r"\dtvmsiE", r"\dp", r"\z"], ALL_TABLES),
    **dict.fromkeys([r"\d statements", r"\d+ statements", r"\d public.statements", r"\d statem*", r"\d public.*"], TIME),
    **dict.fromkeys([r"\dt stat*", r"\dt+ statements", r"\dp statements", r"\z statements"], r"\A(?![\s\S]*\|sessions\|)[\s\S]*^public\|statements\|"),
    **dict.fromkeys([r"\dn", r"\dn+", r"\dn pub*"], r"^public\|"),
    **dict.fromkeys([r"\du", r"\du+", r"\dg", r"\dg+", r"\l", r"\l+"], r"^\S+\|.*\n\S+\|"),
    **dict.fromkeys([r"\df lower", r"\df+ lower", r"\dfS date_trunc", r"\dfn to_char"], r"^pg_catalog\|(lower|date_trunc|to_char)\|"),
    **dict.fromkeys([r"\da count", r"\daS", r"\dfa count"], r"^pg_catalog\|count\|"),
    **dict.fromkeys([r"\dTS", r"\dT+ int8", r"\dT bigint"], r"^pg_catalog\|bigint\|"),
    **dict.fromkeys([r"\di", r"\di+", r"\di statements*"], r"^public\|\w+\|index\|[^|]*\|statements"),
    r"\d+ public.statements": r"PRIMARY KEY.*\(statement_id\)",
    r"\d access": r"FOREIGN KEY \(statement_id\) REFERENCES statements\(statement_id\)",
    r"\d statements_pkey": r"^statement_id\|text\|",
    r"\d records": r"^record\|bytea\|",
    r"\d pg_catalog.pg_class": r"^relname\|",
    r"\dtS": r"^pg_catalog\|pg_class\|",
    r"\dconfig timezone": r"^TimeZone\|UTC",
    r"\dconfig+ search_path": r"^search_path\|.*public",
    r"\conninfo": "connected to database|Database",
    r"\encoding": "UTF8",
}
SAME = [
    [rf"{ROWS} \gdesc"], [r"SELECT count(*), max(time), 1 AS one, 'a' AS a, now()::date AS day FROM statements \gdesc"],
    ["SELECT '2020-01-02 03:04:05.120+00'::timestamptz AS without_last_zeros"],
    [ROWS], [r"\set FETCH_COUNT 7", ROWS], [r"\set FETCH_COUNT 7", "BEGIN", IDS, IDS, "COMMIT"],
    [r"SELECT count(*) AS n FROM statements \gset", r"\echo :n"],
    [r"SELECT actor_user, decision, count(*) FROM statements GROUP BY 1, 2 ORDER BY 1, 2 \crosstabview"],
    *([rf"\copy ({ROWS}) TO STDOUT {how}"] for how in ["", "CSV HEADER", "WITH (FORMAT csv, DELIMITER ';', NULL 'none', FORCE_QUOTE *)"]),
    [f"COPY ({ROWS}) TO STDOUT (FORMAT text, HEADER)"], [f"COPY ({ROWS}) TO STDOUT (FORMAT csv, QUOTE '''', ESCAPE '\\')"],
    *(["BEGIN", f"DECLARE c {kind} FOR {IDS}", *steps, "COMMIT"] for kind, steps in [
        ("CURSOR", ["FETCH 3 FROM c", "FETCH NEXT FROM c", "FETCH FORWARD 2 IN c", "FETCH ALL FROM c", "FETCH 1 FROM c", "CLOSE c"]),
        ("CURSOR", ["FETCH c", "FETCH FROM c"]),
        ("NO SCROLL CURSOR WITHOUT HOLD", ["MOVE FORWARD 5 IN c", "FETCH 2 FROM c", "MOVE ALL IN c", "CLOSE ALL"]),
        ("CURSOR WITH HOLD", ["FETCH 2 FROM c", "COMMIT", "FETCH 2 FROM c", "CLOSE c", "BEGIN"])]),
    ["BEGIN", f"DECLARE a CURSOR FOR {IDS}", f"DECLARE b CURSOR FOR {IDS} DESC", *["FETCH 2 FROM a", "FETCH 2 FROM b"] * 2, "ROLLBACK"],
    [r"\set ON_ERROR_ROLLBACK on", "BEGIN", IDS, "COMMIT"],
]
# A table has no order.
SAME_LINES = [r"\copy statements TO STDOUT", r"\copy public.access (statement_id, column_name) TO STDOUT CSV HEADER", "TABLE access"]


def psql(url, lines):
    script = "".join(line + ("\n" if re.search(r"^\\| \\\w+$", line) else ";\n") for line in lines)
    done = subprocess.run([PSQL, url, "-X", "-A", "-E", "-v", "ON_ERROR_STOP=1"], input=script, capture_output=True, text=True, check=False)
    # That nothing matches a pattern is an answer.
    said = re.sub(r"^.*(Did not find any|There is no) .*\n", "", done.stderr, flags=re.M)
    if said or (done.returncode and not done.stderr):
        sent = ECHOED.findall(done.stdout)
        raise Failed(said, sent[-1] if sent else "; ".join(lines))
    return ECHOED.sub("", done.stdout)


def shows(command, url):
    output = psql(url, [command])
    assert re.search(SHOWS.get(command, ""), output, flags=re.M), f"no {SHOWS[command]:.70} in: {output[:60]} … {output[-60:]}"
    return JUDGED


def family():
    """All forms of all commands that the installed psql names in its help."""
    listed = subprocess.run([PSQL, "--help=commands"], capture_output=True, text=True, check=True).stdout
    for name, flags in dict.fromkeys(re.findall(r"^  (\\(?:d[A-Za-z]*|l|z))((?:\[[^]\s]*\])*) ", listed, flags=re.M)):
        plus = "+" if "+" in flags else ""
        yield from [name, name + plus, f"{name}{plus} s*"]
        if "S" in flags and name != r"\d":
            yield f"{name}S"


def checks():
    for command in dict.fromkeys([*family(), *SHOWS]):
        yield Check("psql", command, functools.partial(shows, command))
    for lines in SAME:
        what = "; ".join(lines).replace(ROWS, "SELECT …").replace(f" FOR {IDS}", "").replace(IDS, "SELECT …")
        yield Check("psql", what, lambda url, lines=lines: psql(url, lines).splitlines(), "; ".join(lines))
    for line in SAME_LINES:
        yield Check("psql", line, lambda url, line=line: sorted(psql(url, [line]).splitlines()), line)
