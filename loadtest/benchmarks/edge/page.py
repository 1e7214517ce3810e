"""Writes the results of loadtest/run publish: the page, its chart, and the figures in the README."""

import dataclasses
import re
from statistics import median

from testkit.paths import ROOT

READ, MASKED_READ, SENSITIVE_READ = "Read", "Masked read", "Unmasked sensitive read"
WRITE, CONNECT = "Write transaction", "New connection"
WORKLOADS = [READ, MASKED_READ, SENSITIVE_READ, WRITE, CONNECT]
# The number of clients in the chart and the README.
USUAL_CLIENT_COUNT = 8
SIZED_RATES = [1_000, 10_000, 50_000]
SECONDS_PER_DAY = 86_400

PAGE = """\
# Benchmarks

`loadtest/run publish` measured these figures with the packaged binary of Writ {writ}, on {date}. Policy, masking and
auditing were on.

![Writ's throughput relative to PgBouncer](images/benchmarks.svg)

One machine with {machine} ran everything: the clients, the proxy, the database and the lake. The lake had idle
priority, because it has its own machine in production. All traffic used loopback, so a real network makes the relative
overhead smaller.

The proxies took turns in {rounds} rounds of about a second with 8 clients, and in at most 3 rounds otherwise. Each figure is a
median, and each ratio compares throughput within a round. Single rounds can differ by a third.

## PostgreSQL

pgbench ran against PostgreSQL {postgres} with the extended protocol. Writ and PgBouncer {pgbouncer} both pooled by
transaction, with 20 connections.

- A read selects one row by its key. Writ reuses its cached decision.
- A masked read and an unmasked sensitive read select an e-mail address. For the latter, Writ also records a digest of
  the value in the [disclosure index](guides/disclosures.md), which by default it does only for people and agents.
- A write transaction has three updates, a read and an insert. Writ syncs its audit records to disk before the commit.
  For a person, it also has the server count the changed rows before and after each write, which is much slower.
- A new connection logs in, and runs one read.

### With TLS and authentication

Both proxies use TLS to the client and to the server. PgBouncer's client and the service log in with SCRAM, which costs
the client most of a new connection's time. The person logs in with a token.

{with_tls}

### Without TLS

PgBouncer does no authentication here. Writ cannot turn that off, and checks a token.

{without_tls}

## MySQL

sysbench read one row by its key from MariaDB {mariadb}. The column is sensitive: the service sees it, and the person sees
a mask. HAProxy {haproxy} only forwarded bytes, without TLS. Writ used TLS to its clients. Writ has no pool for MySQL, so
1,000 clients would exceed the server's limit of connections.

{mysql}

## An application

Wagtail {wagtail} served seven pages to an editor, with {statements:.0f} statements for each request on average. It ran in one
process, without an HTTP server, and used TLS on both paths.

{application}

## Sizing

The table scales the measured costs. An edge needs {edge_cpu_us:.0f} µs of CPU time for a read with TLS, and the lake
{lake_cpu_us:.0f} µs for a statement's records. The cores are doubled for headroom, and do not include auditors' queries. The
statements were short and alike, so real ones need more storage.

{sizing}

An idle client with TLS and pooling takes {idle_client_kb:.0f} KB of the edge's memory.
[Earlier measurements](internals/measurements.md) cover the control plane and the lake's queries.
"""


@dataclasses.dataclass
class Results:
    """`mysql`, and `postgres` by whether TLS is on, map a workload and a number of clients to each endpoint's runs."""

    setup: dict
    rounds: int
    postgres: dict
    mysql: dict
    application: tuple
    costs: dict

    def service_ratio(self, workload, has_tls):
        return ratio(self.postgres[has_tls][workload, USUAL_CLIENT_COUNT], "service")

    def application_overhead(self):
        seconds = self.application[2]
        return median(own / direct for own, direct in zip(seconds["Writ"], seconds["direct"])) - 1


def ratio(runs, name):
    """Returns the throughput of `name` relative to the first endpoint."""
    peer_runs = next(iter(runs.values()))
    return median(own.per_second / peer.per_second for own, peer in zip(runs[name], peer_runs))


def table(titles, rows):
    lines = [titles, ["---", *["--:"] * (len(titles) - 1)], *rows]
    return "\n".join("| " + " | ".join(line) + " |" for line in lines)


def comparison_table(cases, peer):
    rows = []
    for (workload, client_count), runs in cases.items():
        ratios = [f"{ratio(runs, name):.2f}" if name in runs else "" for name in ("service", "person")]
        latencies = " / ".join(f"{median(run.p99_ms for run in own):.2f}" for own in runs.values())
        rows.append([workload, f"{client_count:,}", f"{median(run.per_second for run in runs[peer]):,.0f}", *ratios, latencies])
    return table(["Workload", "Clients", f"{peer}, per second", "Service, ratio", "Person, ratio", "99th percentile of each, ms"], rows)


def sizing_table(edge_cpu_us, costs):
    rows = [[f"{rate:,}", f"{2 * rate * edge_cpu_us / 1e6:.1f}", f"{2 * rate * costs['lake_cpu_us'] / 1e6:.1f}",
             f"{rate * costs['shipped_bytes'] * 3600 / 1e9:,.1f}", f"{rate * costs['lake_bytes'] * SECONDS_PER_DAY / 1e9:,.0f}"]
            for rate in SIZED_RATES]
    return table(["Statements per second", "Edge cores", "Lake cores", "Spool for an hour without the lake, GB", "Lake per day, GB"], rows)


def render_page(results):
    version, statement_count, seconds = results.application
    times = [f"{median(seconds[path]) * 1000:.1f}" for path in ("direct", "Writ")]
    edge_cpu_us = median(run.cpu_us for run in results.postgres[True][READ, USUAL_CLIENT_COUNT]["service"])

    return PAGE.format(
        **results.setup,
        rounds=results.rounds,
        with_tls=comparison_table(results.postgres[True], "PgBouncer"),
        without_tls=comparison_table(results.postgres[False], "PgBouncer"),
        mysql=comparison_table(results.mysql, "HAProxy"),
        wagtail=version,
        statements=statement_count,
        application=table(["", "Direct, ms", "Through Writ, ms", "Overhead"], [["A request", *times, f"{results.application_overhead():.1%}"]]),
        edge_cpu_us=edge_cpu_us,
        lake_cpu_us=results.costs["lake_cpu_us"],
        idle_client_kb=results.costs["idle_client_bytes"] / 1000,
        sizing=sizing_table(edge_cpu_us, results.costs),
    )


def render_chart(results):
    """Returns an SVG with two bars for each workload, and a line for PgBouncer."""
    left, top, row_height, width = 200, 84, 52, 490
    series = {True: ("With TLS and authentication", "#2563eb"), False: ("Without", "#94a3b8")}
    ratios = {(workload, has_tls): results.service_ratio(workload, has_tls) for workload in WORKLOADS for has_tls in series}
    scale = width / max(1.1, *ratios.values())
    bottom = top + row_height * len(WORKLOADS)
    title = f"Throughput of a service relative to PgBouncer, with {USUAL_CLIENT_COUNT} clients"

    shapes = [f'<title>{title}</title>', f'<rect width="760" height="{bottom + 28}" rx="10" fill="#f8fafc"/>',
              f'<text x="24" y="32" font-size="16" font-weight="600">{title}</text>',
              f'<path d="M{left + scale:.0f} {top - 8}V{bottom - 4}" stroke="#475569" stroke-dasharray="4 3"/>',
              f'<text x="{left + scale:.0f}" y="{bottom + 14}" text-anchor="middle" fill="#475569">PgBouncer</text>']
    for position, (has_tls, (label, color)) in enumerate(series.items()):
        x = left + 220 * position
        shapes += [f'<rect x="{x}" y="50" width="12" height="12" rx="2" fill="{color}"/>', f'<text x="{x + 18}" y="61">{label}</text>']
        for row, workload in enumerate(WORKLOADS):
            value = ratios[workload, has_tls]
            y = top + row * row_height + position * 20
            shapes += [f'<rect x="{left}" y="{y}" width="{value * scale:.0f}" height="18" rx="2" fill="{color}"/>',
                       f'<text x="{left + value * scale - 6:.0f}" y="{y + 14}" text-anchor="end" fill="{"#fff" if has_tls else "#0f172a"}">{value:.2f}</text>']
    shapes += [f'<text x="{left - 12}" y="{top + row * row_height + 24}" text-anchor="end">{name}</text>' for row, name in enumerate(WORKLOADS)]

    font = "font-family=\"system-ui, -apple-system, 'Segoe UI', Helvetica, Arial, sans-serif\" font-size=\"13\" fill=\"#0f172a\""
    size = f'width="760" height="{bottom + 28}" viewBox="0 0 760 {bottom + 28}"'
    return "\n  ".join([f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img" {font}>', *shapes]) + "\n</svg>\n"


def render_readme_section(results):
    workloads = [READ, MASKED_READ, WRITE, CONNECT]
    rows = [[label, *(f"{results.service_ratio(workload, has_tls):.2f}" for workload in workloads)]
            for label, has_tls in (("With TLS and authentication", True), ("Without", False))]
    return f"""
A service's throughput relative to PgBouncer, with {USUAL_CLIENT_COUNT} clients on two cores. Policy, masking and auditing are on.

{table(["", *workloads], rows)}

A request to Wagtail takes {results.application_overhead():.0%} longer than with a direct connection. [Benchmarks](docs/benchmarks.md) has the method.
"""


def write_all(results):
    (ROOT / "docs/benchmarks.md").write_text(render_page(results), encoding="utf-8")
    (ROOT / "docs/images/benchmarks.svg").write_text(render_chart(results), encoding="utf-8")

    readme = ROOT / "README.md"
    updated = re.sub(r"(?s)(?<=\n## Overhead\n).*?(?=\n## )", render_readme_section(results), readme.read_text(encoding="utf-8"))
    readme.write_text(updated, encoding="utf-8")
