"""The command line of `deploy/regions`."""

import argparse
import concurrent.futures
import itertools
import json
import os
import signal
import socket
import subprocess
import sys
import urllib.request

from lab import PORT_BASE, PORTS, REGIONS, ROOT, Failure, Lab, read_env

LINKS = list(itertools.combinations(REGIONS, 2))
GUIDE = """
Writ is ready in three regions: {regions}.

In another terminal:

    set -a; . {env}; set +a
    # Show the leader, the followers and the state of each link.
    deploy/regions status
    # Disconnect a region. Queries keep working everywhere, and another node becomes the leader.
    deploy/regions cut east
    psql service=developer-west -c 'SELECT full_name, email, loyalty_tier FROM customers LIMIT 3'
    deploy/regions heal
"""


def ways(what):
    """Expands a region, a link or one direction of a link into (from, to) pairs of regions."""
    if what is None:
        return list(itertools.permutations(REGIONS, 2))
    if what in REGIONS:
        return [way for way in itertools.permutations(REGIONS, 2) if what in way]
    one_way = tuple(what.split("-to-"))
    if one_way in itertools.permutations(REGIONS, 2):
        return [one_way]
    link = tuple(what.split("-"))
    if link in itertools.permutations(REGIONS, 2):
        return [link, link[::-1]]
    links = ", ".join("-".join(link) for link in LINKS)
    raise Failure(f"unknown region or link `{what}`; regions are {', '.join(REGIONS)}, links are {links}, and {LINKS[0][0]}-to-{LINKS[0][1]} is one direction")


def table(heads, rows):
    widths = [max(len(str(row[column])) for row in [heads, *rows]) for column in range(len(heads))]
    for row in [heads, *rows]:
        print(" " + "   ".join(str(cell).ljust(width) for cell, width in zip(row, widths)).rstrip())
    print()


def standing(lab, node):
    """Returns the node's own view of its Raft role and of the leader."""
    if not lab.pid(node.name):
        return "not running"
    # Bypass the relay, so that this node answers and cut links have no effect.
    try:
        done = lab.as_admin("cluster", "status", "--json", "--control-plane", f"https://localhost:{node.port}", check=False, seconds=15)
        status = json.loads(done.stdout)
    except (ValueError, subprocess.TimeoutExpired):
        return "not responding"
    # A node that can reach the leader returns the leader's answer.
    leader = next((member["address"] for member in status["members"] if member["id"] == status["leader"]), None)
    leader = next((other for other in lab.nodes if lab.address(other) == leader), None)
    return "no leader" if leader is None else "leader" if leader is node else f"follower of {leader.name}"


def measured(port):
    """Returns an edge's epoch and the time since its last contact with the control plane, from its metrics."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=5) as page:
            values = dict(line.rsplit(" ", 1) for line in page.read().decode().splitlines() if not line.startswith("#"))
        return values["writ_edge_epoch"], f"{float(values['writ_edge_behind_milliseconds']) / 1000:.0f} s ago"
    except (OSError, KeyError):
        return "-", "not running"


def lake_role(lab, lake):
    """Only the writer opens its ingest port."""
    with socket.socket() as probe:
        return "not running" if not lab.pid(lake.name) else "standby" if probe.connect_ex((lab.own_host(lake), lake.port)) else "writer"


def status(lab):
    links = lab.links()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        nodes = pool.map(lambda node: standing(lab, node), lab.nodes)
        edges = pool.map(lambda edge: measured(edge.port + (4 if edge.is_dev else 1)), lab.edges)
        table(["NODE", "REGION", "PROCESS", "STATE"],
              [(node.name, node.region, lab.pid(node.name) or "-", state) for node, state in zip(lab.nodes, nodes)])
        table(["EDGE", "REGION", "PROCESS", "EPOCH", "LAST CONTACT"],
              [(edge.name, edge.region, lab.pid(edge.name) or "-", *state) for edge, state in zip(lab.edges, edges)])
    table(["LAKE", "REGION", "PROCESS", "ROLE"], [(lake.name, lake.region, lab.pid(lake.name) or "-", lake_role(lab, lake)) for lake in lab.lakes])
    if links is None:
        raise Failure("the relay is not running; restart it with `deploy/regions start`")
    by_way = {(link["from"], link["to"]): link for link in links}
    rows = []
    for a, b in LINKS:
        cut = [f"{x} to {y}" for x, y in ((a, b), (b, a)) if by_way[x, y]["cut"]]
        state = {0: "open", 1: f"cut from {cut[0]}" if cut else "", 2: "cut"}[len(cut)]
        rows.append((f"{a}-{b}", f"{by_way[a, b]['ms'] + by_way[b, a]['ms']:.0f} ms", state))
    table(["LINK", "ROUND TRIP", "STATE"], rows)


def change(lab, what, **wanted):
    if lab.links(**wanted) is None:
        raise Failure(f"nothing is running in {lab.dir}; start it with `deploy/regions --data-dir {lab.dir}`")
    print(what)


def within(lab, region, command):
    """Runs a command as a client in a region: the region's links apply, and the nearest node is tried first."""
    if region not in REGIONS:
        raise Failure(f"unknown region `{region}`; regions are {', '.join(REGIONS)}")
    path = os.path.join(lab.dir, "dev.env")
    if not os.path.exists(path):
        raise Failure(f"nothing is running in {lab.dir}")
    env = {**read_env(path), **os.environ, "WRIT_REGION": region, "WRIT_CONTROL_PLANE": lab.urls(region)}
    env["PATH"] = f"{os.path.dirname(lab.kept['writ'])}:{env['PATH']}"
    try:
        os.execvpe(command[0], command, env)
    except OSError as error:
        raise Failure(f"{command[0]}: {error}") from None


def run(lab, options):
    """Starts all regions. Returns when they are ready with --detach, and otherwise when interrupted."""
    lab.prepare(options.port_base, os.environ.get("WRIT_BINARY") or lab.kept["writ"], options.standby)

    def ended(*_):
        raise KeyboardInterrupt
    signal.signal(signal.SIGTERM, ended)
    try:
        lab.bring_up()
        regions = ", ".join(f"{region} (nodes {', '.join(map(str, nodes))})" for region, nodes in REGIONS.items())
        print(GUIDE.format(regions=regions, env=os.path.join(lab.dir, "dev.env")), flush=True)
        if options.detach:
            return
        print("Press Ctrl-C to stop.", flush=True)
        while True:
            signal.pause()
    except KeyboardInterrupt:
        print("\nStopping", file=sys.stderr)
        lab.stop()
    except BaseException:
        lab.stop()
        raise


def arguments():
    directory = argparse.ArgumentParser(add_help=False)
    directory.add_argument("--data-dir", metavar="DIR", default=argparse.SUPPRESS, help="data directory [default: WRIT_REGIONS_DIR, which dev.env sets, else .writ-regions]")
    parser = argparse.ArgumentParser(prog="deploy/regions", parents=[directory], description=__doc__, allow_abbrev=False)
    parser.add_argument("--port-base", metavar="N", type=int, help=f"first of the {PORTS} ports to use [default: {PORT_BASE}]")
    parser.add_argument("--detach", action="store_true", help="return when everything is ready")
    parser.add_argument("--standby", action="store_true", help="store the lake in a bucket, and run a standby lake in west")
    commands = parser.add_subparsers(dest="command", metavar="COMMAND")
    add = lambda name, text: commands.add_parser(name, parents=[directory], help=text, description=text)
    add("status", "Show the leader, the followers and the state of each link")
    link = "a region (west), a link (east-west), or one direction of it (east-to-west)"
    add("cut", "Block all traffic on links").add_argument("what", metavar="TARGET", help=link)
    add("heal", "Restore traffic on links").add_argument("what", metavar="TARGET", nargs="?", help=f"{link} [default: all links]")
    delay = add("delay", "Set the round-trip time between regions")
    delay.add_argument("ms", type=float)
    delay.add_argument("what", metavar="TARGET", nargs="?", help=f"{link} [default: all links]")
    inside = add("in", "Run a command as a client in a region, such as `in west writ cluster status`")
    inside.add_argument("region")
    inside.add_argument("program", metavar="COMMAND")
    inside.add_argument("arguments", nargs=argparse.REMAINDER)
    add("start", "Restart the processes that are not running")
    add("stop", "Stop all processes and keep the data")
    return parser.parse_args()


def main():
    options = arguments()
    lab = Lab(getattr(options, "data_dir", os.environ.get("WRIT_REGIONS_DIR", os.path.join(ROOT, ".writ-regions"))))
    match options.command:
        case None:
            run(lab, options)
        case "status":
            status(lab)
        case "cut":
            change(lab, f"{options.what} is cut", cut=ways(options.what))
        case "heal":
            change(lab, f"{options.what or 'every link'} is open", heal=ways(options.what))
        case "delay":
            if not 0 <= options.ms <= 60_000:
                raise Failure("the delay must be between 0 and 60000 ms")
            change(lab, f"{options.what or 'every link'}: {options.ms:g} ms round trip", delay=ways(options.what), round_trip_ms=options.ms)
        case "in":
            within(lab, options.region, [options.program, *options.arguments])
        case "start":
            lab.start_again()
        case "stop":
            lab.stop()


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"deploy/regions: {failure}")
