"""The edge accepts the same server certificates as libpq, and works with a server in FIPS mode."""

import contextlib
import json
import re
import secrets
import urllib.parse
import urllib.request

import psycopg2
import pytest

from testkit.dev import until

from .certificates import make_certificates

# The server's certificate, the TLS mode, the CA file, and the TLS version.
ACCEPTED = {
    "self-signed": ("manual", "verify-full", "manual", "1.3"),
    "self-signed without a CA file": ("manual", "require", None, "1.3"),
    "version 1": ("rsa-v1", "verify-full", "root", "1.3"),
    "version 1 under TLS 1.2": ("rsa-v1", "verify-full", "root", "1.2"),
    "version 1 from an intermediate": ("intermediate-v1", "verify-full", "root", "1.3"),
    "version 1 from an intermediate under TLS 1.2": ("intermediate-v1", "verify-full", "root", "1.2"),
    "alternative name": ("intermediate-v3", "verify-full", "root", "1.2"),
    "common name only": ("common-name", "verify-full", "root", "1.3"),
    "right key usage": ("signing", "verify-full", "root", "1.3"),
    "Cloud SQL": ("cloud-sql", "verify-ca", "root", "1.3"),
    "version 1 signed with P-521": ("p521-v1", "verify-full", "p521", "1.3"),
    "version 1 signed with ECDSA-SHA512": ("sha512-v1", "verify-full", "root", "1.3"),
    "version 1 signed with RSA-PSS": ("pss-v1", "verify-full", "root", "1.3"),
    "critical certificate policies": ("policies", "verify-full", "root", "1.3"),
    "Netscape type for servers": ("netscape-server", "verify-full", "root", "1.3"),
}
ISSUER, NAME = "Unknown ?Issuer", "not valid for name"
# The server's certificate, the TLS mode, the CA file, and the cause in the edge's error.
REFUSED = {
    "wrong CA": ("root-v3", "verify-ca", "other", ISSUER),
    "require with a wrong CA file": ("root-v1", "require", "other", ISSUER),
    "forged CA of the same name": ("forged-v1", "verify-full", "root", ISSUER),
    "expired": ("expired", "verify-full", "root", "expired"),
    "wrong name": ("cloud-sql", "verify-full", "root", NAME),
    "right common name but wrong alternative name": ("elsewhere", "verify-full", "root", NAME),
    "signed by a leaf": ("leaf-v1", "verify-full", "root", ISSUER),
    "signed by a version 1 leaf": ("old-leaf-v1", "verify-full", "root", ISSUER),
    "only for clients": ("client", "verify-full", "root", "purpose"),
    "wrong key usage": ("wrong-usage", "verify-full", "root", "purpose"),
    "name constraint violated": ("constrained-v3", "verify-full", "root", "extension|constraint"),
    "expired root": ("expired-root-v3", "verify-full", "expired-root", "expired"),
    "signed by a leaf in the CA file": ("pinned-v3", "verify-full", "pinned", ISSUER),
    "path length of the root exceeded": ("too-deep-v3", "verify-full", "flat-root", ISSUER),
    "root only for clients": ("client-root-v3", "verify-full", "client-root", "purpose"),
    "root with an unknown critical extension": ("critical-root-v3", "verify-full", "critical-root", "extension"),
    "Netscape type for clients": ("netscape-client", "verify-full", "root", "purpose"),
}


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start()
    make_certificates(dev.work)
    return dev


def query(url, statement, **options):
    with contextlib.closing(psycopg2.connect(url, **options)) as connection, connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchone()[0]


def serve(dev, certificate, version="1.3", curve="prime256v1", ciphers="HIGH:!aNULL"):
    """Makes the server present this certificate to new connections."""
    settings = {"ssl": "on", "ssl_cert_file": f"{dev.work}/{certificate}.chain", "ssl_key_file": f"{dev.work}/{certificate}.key",
                "ssl_max_protocol_version": f"TLSv{version}", "ssl_ecdh_curve": curve, "ssl_ciphers": ciphers}
    login = {"user": "postgres", "password": dev.superuser_password(), "sslmode": "disable"}
    with contextlib.closing(psycopg2.connect(dev.url("DIRECT"), **login)) as connection:
        connection.autocommit = True
        for name, value in settings.items():
            connection.cursor().execute(f"ALTER SYSTEM SET {name} = %s", [value])
        connection.cursor().execute("SELECT pg_reload_conf()")
    current = f"SELECT json_object_agg(name, current_setting(name)) FROM unnest(ARRAY{list(settings)}) name"
    until("the server to reload", lambda: query(dev.url("DIRECT"), current, **login) == settings)


def libpq_tls_version(dev, mode, ca):
    return query(dev.url("DIRECT"), "SELECT version FROM pg_stat_ssl WHERE pid = pg_backend_pid()",
                 host="localhost", hostaddr="127.0.0.1", sslmode=mode, sslrootcert=dev.work / f"{ca or 'absent'}.crt")


def database_options(dev, mode, ca):
    return {"owner": "dba", "host": "localhost", "port": urllib.parse.urlsplit(dev.url("DIRECT")).port, "dbname": "shop",
            "username": "shop_app", "password_file": f"{dev.dir}/secrets/shop_app.password", "tls": mode,
            **({"tls_ca_file": f"{dev.work}/{ca}.crt"} if ca else {})}


def apply_database(dev, mode, ca):
    """Replaces all databases with one that has a new name. Returns the name and the epoch."""
    name, path = f"db{secrets.token_hex(4)}", dev.work / "writ.yaml"
    path.write_text(json.dumps({"environments": {"prod": {"databases": {name: database_options(dev, mode, ca) | {"no_roles": True}}}}}))
    return name, json.loads(dev.writ("apply", "-f", path, "--prune", "--yes", "--json", token="ADMIN").stdout)["epoch"]


def edge_status(dev, who="ADMIN"):
    request = urllib.request.Request(dev.env["WRIT_API_URL"] + "/edges", headers={"Authorization": f"Bearer {dev.env[f'WRIT_TOKEN_{who}']}"})
    with urllib.request.urlopen(request, timeout=60) as response:
        return next(edge for edge in json.load(response)["edges"] if edge["id"] == "edge-1")


def edge_outcome(dev, name, epoch):
    """Returns "connected", or the error that the edge reports for the database."""
    def outcome():
        status = edge_status(dev)
        if int(status["served_epoch"]) < epoch or name in status["unreachable_databases"]:
            return status["database_errors"].get(name)
        return query(dev.url("DEVELOPER"), "SELECT 'connected'", dbname=name)

    return until("the edge to try the database", outcome, interval=0.2, ignore=psycopg2.Error)


@pytest.mark.parametrize("case", ACCEPTED)
def test_the_edge_accepts_a_certificate_that_libpq_accepts(dev, case):
    certificate, mode, ca, version = ACCEPTED[case]
    serve(dev, certificate, version)
    assert libpq_tls_version(dev, mode, ca) == f"TLSv{version}"
    name, _ = apply_database(dev, mode, ca)
    until("a session", lambda: query(dev.url("DEVELOPER"), "SELECT 1", dbname=name), interval=0.1, ignore=psycopg2.Error)


@pytest.mark.parametrize("case", REFUSED)
def test_the_edge_refuses_a_certificate_that_libpq_refuses(dev, case):
    certificate, mode, ca, cause = REFUSED[case]
    serve(dev, certificate)
    with pytest.raises(psycopg2.OperationalError, match="does not match host name" if cause == NAME else "SSL error"):
        libpq_tls_version(dev, mode, ca)
    outcome = edge_outcome(dev, *apply_database(dev, mode, ca))
    assert re.search(cause, outcome, re.I), outcome


@pytest.mark.parametrize("certificate, ca, expected", [
    ("root-v1", "revokes-v1", "revocation list in"), ("intermediate-v3", "revokes-v3", "revocation list in"),
    ("intermediate-v3", "revokes-intermediate", ISSUER), ("root-v3", "damaged-list", "malformed revocation list"),
    ("root-v3", "revokes-v1", "^connected$"), ("intermediate-v1", "revokes-v3", "^connected$")])
def test_the_edge_refuses_a_certificate_that_a_list_in_the_ca_file_revokes(dev, certificate, ca, expected):
    serve(dev, certificate)
    outcome = edge_outcome(dev, *apply_database(dev, "verify-full", ca))
    assert re.search(expected, outcome, re.I), outcome


@pytest.mark.parametrize("version", ["1.2", "1.3"])
def test_the_edge_exchanges_keys_with_p521(dev, version):
    serve(dev, "rsa-v1", version, curve="secp521r1")
    assert libpq_tls_version(dev, "verify-full", "root") == f"TLSv{version}"
    assert edge_outcome(dev, *apply_database(dev, "verify-full", "root")) == "connected"


@pytest.mark.parametrize("certificate, version, ciphers", [("rsa-v1", "1.2", "DHE:kRSA"), ("pss-key", "1.3", "HIGH")])
def test_the_error_names_an_unsupported_cipher_or_key_type(dev, certificate, version, ciphers):
    """Some OpenSSL builds have no DHE ciphers. The edge does not support RSA key exchange either."""
    serve(dev, certificate, version, ciphers=ciphers)
    assert libpq_tls_version(dev, "verify-full", "root") == f"TLSv{version}"
    assert "no cipher or key type that the edge supports" in edge_outcome(dev, *apply_database(dev, "verify-full", "root"))


def test_the_error_names_an_unsupported_salt_length(dev):
    serve(dev, "pss-long-salt-v1")
    assert libpq_tls_version(dev, "verify-full", "root")
    assert "RSA-PSS signature has a salt" in edge_outcome(dev, *apply_database(dev, "verify-full", "root"))


def test_databases_add_names_the_cause_and_only_administrators_see_it(dev):
    def add(mode):
        options = [f"--{name.replace('_', '-')}={value}" for name, value in database_options(dev, mode, "root").items()]
        return dev.writ("databases", "add", "orders", "--environment", "prod", *options, token="ADMIN", check=False)

    serve(dev, "cloud-sql")
    failed = add("verify-full")
    assert failed.returncode == 1 and re.search(f"{NAME}.*acme-prod:orders", failed.stdout), failed
    status = edge_status(dev, "DBA1")
    assert "orders" in status["unreachable_databases"] and not status["database_errors"]
    assert "has reached it" in add("verify-ca").stdout


def test_masking_follows_schema_changes_when_md5_is_unavailable(dev):
    # In FIPS mode, every call of md5() fails.
    dev.as_superuser("REVOKE EXECUTE ON FUNCTION md5(text), md5(bytea) FROM PUBLIC")
    assert "permission denied" in dev.psql("DIRECT", "SELECT md5('')", check=False).stderr
    name, epoch = apply_database(dev, "disable", None)
    assert edge_outcome(dev, name, epoch) == "connected"
    dev.direct("CREATE TABLE subscribers AS SELECT email FROM customers")
    until("the new column's mask", lambda: query(dev.url("DEVELOPER"), "SELECT email FROM subscribers", dbname=name) == "***@***.***",
          interval=0.2, ignore=psycopg2.Error)
