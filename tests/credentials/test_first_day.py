"""The first day of a `writ init` installation behind HAProxy and nginx, while Vault rotates the password under load."""

import datetime
import http.client
import json
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor

import psycopg2

from console.browsing import shows
from setup.conftest import dev, site  # noqa: F401 (fixtures)
from testkit import install_guide, tools
from testkit.dev import until

from .helpers import Load, query, set_options
from .stubs import make_certificate
from .vault import STATIC_ROLE, Vault

# Linux uses this source address for connections to every loopback address.
CLIENT = "127.0.0.1"
WEB_PORT = 8443


def install(site, vault):
    """Sets up Writ under the balancer's name. Every listener then moves to the server's own address."""
    server, balancer = site("writ"), site.address("balancer")
    server.output("writ init --host balancer.example.org --alt-name writ.example.org --admin ada")
    options = {
        "control-plane": {"trusted_proxies": [balancer], "http_plaintext": True, "console_url": f"https://{balancer}:{WEB_PORT}"},
        "lake": {},
        "edge": {"proxy_protocol_networks": [balancer], **vault.edge_options},
    }
    for service in reversed(options):
        server.services[service].terminate()
        server.services[service].wait()
    start_haproxy(site.dev, balancer, server.host)
    start_nginx(site.dev, balancer, server.host)
    for service, added in options.items():
        path = server.home / f"root/etc/writ/{service}.toml"
        path.write_text(path.read_text().replace(f'listen = "{balancer}', f'listen = "{server.host}'))
        set_options(path, **added)
        server.start(server.services[service].args)
    server.write("writ.yaml", install_guide.block("yaml").replace("password_file: shop", f"password_from: {STATIC_ROLE}\n        role_secret_file: roles"))
    server.output("umask 077; printf only-for-the-roles >root/etc/writ/credentials/roles")
    prints(server, "writ whoami", "user:ada")
    server.output("writ apply -f writ.yaml")
    return server


def wait_for_listener(*address):
    until("the proxy", lambda: not socket.create_connection(address).close(), ignore=OSError)


def start_haproxy(dev, balancer, server):
    lines = ["global", "maxconn 200", "defaults", "mode tcp", "timeout connect 5s", "timeout client 12h", "timeout server 12h"]
    for port, header in (7400, ""), (7401, "send-proxy-v2"), (7402, ""), (7403, ""):
        lines += [f"listen writ{port}", f"bind {balancer}:{port}", f"server writ {server}:{port} source {balancer} {header}"]
    (dev.work / "haproxy.cfg").write_text("\n".join(lines) + "\n")
    dev.spawn("haproxy", tools.haproxy(), "-db", "-f", dev.work / "haproxy.cfg")
    wait_for_listener(balancer, 7403)


def start_nginx(dev, balancer, server):
    make_certificate(dev.work / "web.crt", dev.work / "web.key", f"IP:{balancer}")
    directories = " ".join(f"{kind}_temp_path nginx;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (dev.work / "nginx.conf").write_text(f"""
        daemon off; master_process off; pid nginx.pid; events {{}}
        http {{
            access_log off; {directories}
            server {{
                listen {balancer}:{WEB_PORT} ssl; ssl_certificate web.crt; ssl_certificate_key web.key;
                location / {{
                    proxy_pass http://{server}:7408; proxy_bind {balancer};
                    proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
                }}
            }}
        }}""")
    dev.spawn("nginx", tools.nginx(), "-e", "stderr", "-p", dev.work, "-c", "nginx.conf")
    wait_for_listener(balancer, WEB_PORT)


def prints(machine, line, text):
    until(line, lambda: text in machine.output(line), interval=0.5, ignore=AssertionError)


def approve_in_the_console(chromium, requester, approver):
    page = chromium.new_context(ignore_https_errors=True).new_page()
    link = approver.output("writ console --print")
    page.goto(link)
    page.goto(link.split("/login")[0] + "/inbox")
    with ThreadPoolExecutor() as threads:
        # The load reads another table. A masked read that races with DDL on its own table can be withheld, whatever the password.
        held = threads.submit(requester.output, "writ connect shop -- -c 'ALTER TABLE order_items ADD COLUMN nickname text'")
        shows(page, "nickname")
        [request] = json.loads(approver.output("writ approvals list --json"))
        page.goto(link.split("/login")[0] + f"/approvals/{request['id']}")
        page.get_by_role("button", name="Approve").first.click()
        assert "ALTER TABLE" in held.result()
    page.close()


def login_page(site, client, requests=1):
    """Starts single sign-on through nginx, from this address, so many times on one connection. Returns the pages."""
    tls = ssl.create_default_context(cafile=site.dev.work / "web.crt")
    connection = http.client.HTTPSConnection(site.address("balancer"), WEB_PORT, source_address=(client, 0), context=tls)
    pages = ""
    for _ in range(requests):
        connection.request("GET", "/login/sso")
        pages += connection.getresponse().read().decode().lower()
    connection.close()
    return pages


def test_a_new_installation_works_behind_proxies_while_the_password_rotates(site, chromium):
    vault = Vault(site.dev)
    server, first_password = install(site, vault), vault.password()
    server.output("writ identities add service:orders")
    login = {"user": "service:orders", "password": json.loads(server.output("writ identities password set service:orders --json"))["password"],
             "port": 7401, "sslmode": "verify-full", "sslrootcert": server.home / "root/var/lib/writ/edge/ca.pem"}

    def application(host=site.address("balancer")):
        return query("dbname=shop", "SELECT count(*) FROM products", host=host, **login)

    until("the application to connect", application, interval=0.2, ignore=psycopg2.Error)
    assert application(server.host), "the certificate has both names"

    with Load(application, pause_seconds=0.1) as load, Load(vault.rotate, threads=1, pause_seconds=2) as rotations:
        ada, dana, dora, audrey = map(site, ["ada", "dana", "dora", "audrey"])
        for laptop in ada, dana, dora, audrey:
            laptop.output("writ join", server.output(f"writ identities invite user:{laptop.home.name}"))
        site.confirm_key("dora")
        prints(dana, "writ connect shop -- -c 'SELECT email FROM customers LIMIT 1'", "***@***.***")

        flooder = site.address("flooder")
        # A handshake for each request would be slower than the limit on a busy machine.
        until("the login limit", lambda: f"too many login requests from {flooder}" in login_page(site, flooder, requests=150), interval=0)
        assert "too many" not in login_page(site, CLIENT)
        approve_in_the_console(chromium, dana, dora)

        prints(audrey, "writ audit ask readers table=customers", "dana")
        rows = json.loads(audrey.output("writ audit sql --json \"SELECT client_address FROM statements WHERE database = 'shop'\""))
        assert {row["client_address"].split(":")[0] for row in rows} == {CLIENT}
        ada.write("new.cedar", '@id("no-reads") forbid (principal == User::"dana", action == Action::"Read", resource);')
        assert "no-reads" in ada.run("writ policy plan new.cedar").stdout

        end = datetime.datetime.now(datetime.UTC)
        until("an anchor", lambda: audrey.output("writ evidence anchor"), interval=0.5, ignore=AssertionError)
        prints(audrey, f"writ evidence export --framework soc2 --from {end - datetime.timedelta(days=1):%F} --to {end:%FT%TZ} --out pack", "pack")
        audrey.output(f"writ evidence verify pack --key {server.home}/root/var/lib/writ/lake/keys/checkpoint.pub")
        rotations.advance()
        load.advance()

    passwords = {first_password.encode(), vault.password().encode()}
    assert len(passwords) == 2
    for service in server.services.values():
        service.kill()
        service.wait()
    assert not [path for path in server.home.rglob("*") if path.is_file() and any(password in path.read_bytes() for password in passwords)]
