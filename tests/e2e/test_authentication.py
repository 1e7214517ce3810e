"""Authentication at the edge: SCRAM passwords, client certificates, OAuth bearer tokens, and rate limits on failed logins."""

import json
import os

import psycopg2

from testkit.dev import until
from .oauth_client import OAuthClient


def admin(dev, *args, **more):
    return dev.writ(*args, token="ADMIN", **more)


def dsn(dev, user, password, **more):
    host, port = dev.env["WRIT_EDGE"].split(":")
    parts = {"host": host, "port": port, "dbname": "shop", "user": user, "password": password,
             "sslmode": "verify-full", "sslrootcert": dev.env["WRIT_CA"], **more}
    return {name: value for name, value in parts.items() if value is not None}


def answer(dev, user, password, **more):
    """What a client gets: its own name as the database sees it, or the error."""
    with_ = dsn(dev, user, password, **more)
    try:
        connection = psycopg2.connect(**with_)
    except psycopg2.OperationalError as error:
        return str(error)
    with connection, connection.cursor() as cursor:
        cursor.execute("SELECT current_setting('writ.principal')")
        row = cursor.fetchone()[0]
    connection.close()
    return row


def psql(dev, user, word, **more):
    host, port = dev.env["WRIT_EDGE"].split(":")
    return dev.run(["psql", "-X", "-A", "-t", "-c", "SELECT 1"], check=False, PGHOST=host, PGPORT=port, PGUSER=user,
                   PGDATABASE="shop", PGPASSWORD=word, PGSSLMODE="verify-full", PGSSLROOTCERT=dev.env["WRIT_CA"],
                   **more)


def password(dev, *args, **more):
    return admin(dev, "identities", "password", *args, **more)


def made(dev, service):
    return json.loads(password(dev, "set", service, "--json").stdout)["password"]


def reaches(dev, user, word, expected, **more):
    """An edge knows of a change when its next epoch has come."""
    until(f"{user} to be {expected}", lambda: expected in answer(dev, user, word, **more))


def test_a_service_logs_in_by_its_password(dev):
    admin(dev, "identities", "add", "service:robot", "--group", "developers")
    first = made(dev, "service:robot")
    reaches(dev, "service:robot", first, "service:robot", channel_binding="require")
    # Without a binding where the client cannot have one; and never by sending the password.
    assert answer(dev, "service:robot", first, channel_binding="disable") == "service:robot"
    assert psql(dev, "service:robot", first, PGCHANNELBINDING="require").stdout.strip() == "1"
    # A service with a password may still come with a token, under its name alone.
    token = admin(dev, "token", "issue", "service:robot").stdout.strip()
    assert answer(dev, "robot", token) == "service:robot"
    assert "this is not a Writ token" in answer(dev, "robot", first)
    # Another password beside it, then the first one away.
    second = "an own password, of 16 or more: \u2168"
    dev.writ("identities", "password", "set", "service:robot", "--stdin", input=second + "\n", token="ADMIN")
    reaches(dev, "service:robot", second, "service:robot", channel_binding="require")
    assert answer(dev, "service:robot", first) == "service:robot"
    third = password(dev, "set", "service:robot", check=False)
    assert third.returncode == 1 and "must approve" not in third.stderr, "two at most"
    password(dev, "remove", "service:robot", "1")
    reaches(dev, "service:robot", first, "password authentication failed")
    assert answer(dev, "service:robot", second) == "service:robot"
    methods = "SELECT DISTINCT authentication FROM sessions WHERE actor_user = 'service:robot' ORDER BY 1"
    expected = ["scram-sha-256", "scram-sha-256-plus", "token"]
    until("each method in the lake", lambda: [row["authentication"] for row in dev.lake(methods)] == expected)


def test_a_wrong_password_does_not_reveal_whether_the_service_exists(dev):
    admin(dev, "identities", "add", "service:known")
    right = made(dev, "service:known")
    reaches(dev, "service:known", right, "service:known", channel_binding="require")

    def refusal(user):
        done = psql(dev, user, "wrong")
        assert done.returncode == 2, done
        return done.stderr.replace(f'"{user}"', '"USER"')
    known = refusal("service:known")
    assert "password authentication failed" in known, known
    for other in ["service:nobody", "service:no/one", "service:"]:
        assert refusal(other) == known, (other, known)
    # The password is in no log, and nothing that it could be guessed by is in the event log.
    events = admin(dev, "cluster", "events", "--json").stdout
    assert "password_set" in events and right not in events
    for directory, _, files in os.walk(dev.dir):
        for name in files:
            if name.endswith(".log"):
                with open(os.path.join(directory, name), encoding="utf-8", errors="replace") as file:
                    assert right not in file.read(), name


class Authority:
    """A certificate authority for client certificates, made with openssl."""

    def __init__(self, dev, name):
        self.dev = dev
        self.dir = os.path.join(dev.dir, f"ca-{name}")
        os.mkdir(self.dir)
        self.certificate = self.path("ca.crt")
        self.openssl("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2",
                     "-subj", f"/CN={name}", "-keyout", self.path("ca.key"), "-out", self.certificate)

    def path(self, name):
        return os.path.join(self.dir, name)

    def openssl(self, *args):
        self.dev.run(["openssl", *args])

    def issue(self, name, uri=None, common_name="", usage="clientAuth", year=None):
        """What libpq is told of a certificate: its file and its key's. `year`: the one that it was good in."""
        key, request, certificate = self.path(f"{name}.key"), self.path(f"{name}.csr"), self.path(f"{name}.crt")
        self.openssl("req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                     "-subj", f"/CN={common_name}" if common_name else "/O=smoke", "-keyout", key, "-out", request)
        extensions = self.path(f"{name}.ext")
        with open(extensions, "w", encoding="utf-8") as file:
            file.write(f"extendedKeyUsage={usage}\n" + (f"subjectAltName=URI:{uri}\n" if uri else ""))
        by = ["-in", request, "-extfile", extensions, "-out", certificate]
        if year:
            settings, index = self.path("ca.cnf"), self.path("index")
            with open(settings, "w", encoding="utf-8") as file:
                file.write(f"[ca]\ndefault_ca = d\n[d]\ndatabase = {index}\nnew_certs_dir = {self.dir}\n"
                           "default_md = sha256\nrand_serial = yes\npolicy = any\n"
                           "[any]\norganizationName = optional\n")
            with open(index, "w", encoding="utf-8"):
                pass
            self.openssl("ca", "-batch", "-config", settings, "-cert", self.certificate, "-keyfile",
                         self.path("ca.key"), "-startdate", f"{year}0101000000Z", "-enddate", f"{year}1231000000Z", *by)
        else:
            self.openssl("x509", "-req", "-CA", self.certificate, "-CAkey", self.path("ca.key"), "-CAcreateserial",
                         "-days", "1", *by)
        os.chmod(key, 0o600)
        return {"sslcert": certificate, "sslkey": key}


def environment(dev, *more):
    """Sets all rules of the sample's environment anew."""
    admin(dev, "environments", "add", "prod", "--staleness-max", "24h", "--when-stale", "read-only", *more)


def test_a_client_logs_in_by_its_certificate(dev):
    ours, theirs = Authority(dev, "ours"), Authority(dev, "theirs")
    admin(dev, "identities", "add", "service:certified", "--group", "developers")
    uri = "writ://principal/service:certified"
    good = ours.issue("good", uri)
    # Before the environment names a CA nobody is asked for a certificate.
    assert "no password supplied" in answer(dev, "certified", None, **good)
    environment(dev, "--client-ca", ours.certificate, "--client-names", "uri-or-common-name")
    try:
        reaches(dev, "certified", None, "service:certified", **good)
        assert answer(dev, "service:certified", None, **good) == "service:certified"
        by_name = ours.issue("by-name", common_name="certified")
        assert answer(dev, "certified", None, **by_name) == "service:certified"
        refusals = [
            (ours.issue("expired", uri, year=2020), "has expired"),
            (theirs.issue("foreign", uri), "is not from a CA that this environment trusts"),
            (ours.issue("server", uri, usage="serverAuth"), "is not valid for client authentication"),
            (ours.issue("nobody", "https://example.org"), "names no principal"),
            (ours.issue("other", "writ://principal/user:dana"), "belongs to user:dana, not to"),
        ]
        for certificate, reason in refusals:
            got = answer(dev, "certified", None, **certificate)
            assert reason in got and "FATAL" in got, (reason, got)
        # Who shows none logs in as before; who shows a wrong one is not asked for anything else.
        token = dev.password("DEVELOPER")
        assert answer(dev, "dana", token) == "user:dana"
        assert "is not from a CA" in answer(dev, "dana", token, **theirs.issue("dana", "writ://principal/user:dana"))
        # Disabled: a live session ends, and the certificate opens no other.
        connection = psycopg2.connect(**dsn(dev, "certified", None, **good))
        cursor = connection.cursor()
        cursor.execute("SELECT 1")
        admin(dev, "identities", "disable", "service:certified")

        def ended():
            try:
                cursor.execute("SELECT 1")
                return False
            except psycopg2.OperationalError:
                return True
        until("the session to end", ended)
        assert "disabled" in answer(dev, "certified", None, **good)
        methods = "SELECT DISTINCT authentication FROM sessions WHERE actor_user = 'service:certified'"
        until("the lake", lambda: [row["authentication"] for row in dev.lake(methods)] == ["certificate"])
    finally:
        environment(dev)


def test_a_bearer_token_logs_in_by_oauthbearer(dev):
    sasl = OAuthClient(dev)
    token = dev.password("DEVELOPER")
    environment(dev, "--oauth-issuer", "https://id.example.org/realm", "--oauth-scope", "openid postgres")
    try:
        def offered():
            with sasl.connect("user:dana") as stream:
                tag, body = sasl.message(stream)
                return body[4:] if (tag, body[:4]) == (b"R", b"\0\0\0\x0a") else None
        assert until("an offer", offered) == b"OAUTHBEARER\0\0"
        # A name alone is still asked for its token as a password.
        assert answer(dev, "dana", token) == "user:dana"
        assert sasl.oauth("user:dana", f"auth=Bearer {token}")[-1][0] == b"Z"
        for user, auth in [("user:dana", "auth="), ("user:dana", f"auth=Bearer {token[:-2]}"),
                           ("user:ada", f"auth=Bearer {token}"), ("user:nobody", f"auth=Bearer {token}")]:
            said = sasl.oauth(user, auth)
            challenge = next(body[4:] for tag, body in said if tag == b"R" and body[:4] == b"\0\0\0\x0b")
            assert json.loads(challenge) == {
                "status": "invalid_token", "scope": "openid postgres",
                "openid-configuration": "https://id.example.org/realm/.well-known/openid-configuration"}, challenge
            assert said[-1][0] == b"E" and b"C28000\0" in said[-1][1], said[-1]
    finally:
        environment(dev)


def test_repeated_wrong_passwords_lock_out_only_that_user_name(dev):
    admin(dev, "identities", "add", "service:guessed")
    right = made(dev, "service:guessed")
    reaches(dev, "service:guessed", right, "service:guessed")
    said = [answer(dev, "service:guessed", f"guess {n}") for n in range(6)]
    assert all("password authentication failed" in text for text in said[:5]), said
    assert "too many logins failed" in said[5], said[5]
    # Not even what is right is heard from here; other names are.
    assert "too many logins failed" in answer(dev, "service:guessed", right)
    assert answer(dev, "dana", dev.password("DEVELOPER")) == "user:dana"
    metrics = dev.edge_page("/metrics")
    assert "writ_edge_logins_limited_total 2" in metrics, metrics
