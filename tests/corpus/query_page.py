"""Runs cases of the corpus through the console's query page and its CSV export, as a browser without scripts would."""

import html
import re
import urllib.parse
import urllib.request
import uuid

from testkit.dev import until

from .oracles import Seen, canaries_in
from .servers import NAMES

# What differs between two runs of one statement: addresses and hidden fields, the duration, and IDs in errors.
VARIES = re.compile(r'(href|action|data-url|value)="[^"]*"|<span class="muted"> in [^<]*|apr-\w+|' + "|".join(NAMES))


def is_single_read(case):
    is_plain = "simple" in case.modes and "DEVELOPER" in case.who and case.paired and not (case.residue or case.cleanup or case.startup or case.params)
    is_read = re.match(r"(?i)\W*(SELECT|WITH|TABLE|VALUES|EXPLAIN)\b", case.text) and not re.search(r"(?i)\b(INSERT|UPDATE|DELETE|MERGE|INTO)\b", case.text)
    return bool(is_plain and is_read and len(case.steps()) == 1 and case.text.isascii() and len(case.text) < 60_000)


class QueryPage:
    """A signed-in session on the query page of one database."""

    def __init__(self, dev, who, database):
        self.console, self.database = dev.env["WRIT_CONSOLE"], f"prod/{database}"
        self.opener = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
        start = self.opener.open(dev.writ("console", "--print", token=who).stdout.strip()).read().decode()
        self.csrf = re.search(r'name="csrf" value="(\w+)"', start)[1]

    def load(self, path, **fields):
        form = urllib.parse.urlencode({"csrf": self.csrf, "nonce": uuid.uuid4(), "part": "result", **fields}).encode() if fields else None
        return self.opener.open(self.console + path, form).read().decode()

    def run(self, path, **fields):
        """Starts a run. Returns its address and the HTML of its result. A held statement is cancelled."""
        page = self.load(path, database=self.database, **fields)
        run = re.search(r'data-url="([^"]+)"', page)[1]
        if "data-running" in page:
            until("the run", lambda: "data-running" not in (it := self.load(f"{run}?part=result")) or "Waiting for approval" in it)
            self.load(f"{run}/cancel", sql="")
            page = until("its end", lambda: "data-running" not in (it := self.load(f"{run}?part=result")) and it)
        return run, re.search(r'(?s)<section class="card result".*?</section>', page)[0]

    def observe(self, sql):
        """Returns everything that the user can see of a statement: the result, the export's result, and the file."""
        run, result = self.run("/query", sql=sql)
        seen = [result]
        if "Export CSV" in result:
            run, result = self.run(f"{run}/export")
            seen += [result, *([self.load(f"{run}/csv")] if "Download CSV" in result else [])]
        return [html.unescape(VARIES.sub("", it)) for it in seen]


def find_leaks(corpus, who, cases):
    """Returns the cases that show a secret or differ between the two databases, and the number that gave a file."""
    pages, leaks, exported = [QueryPage(corpus.edge.dev, who, name) for name in NAMES], [], 0
    for case in cases:
        first, second = both = list(corpus.pool.map(lambda page: page.observe(case.text), pages))
        secrets = [canaries_in(Seen("".join(seen).encode(), []), planted, case.body) for seen, planted in zip(both, corpus.planted)]
        if first != second or any(secrets):
            leaks.append((case.name, secrets, str(first)[:1500], str(second)[:1500]))
        exported += len(first) == 3
    return leaks, exported
