"""Cloud SQL and Azure tokens, failing stores and hostile hosts, all against stubs."""

import base64
import json
import secrets
import time

import psycopg2
import pytest

from testkit import tools
from testkit.dev import until

from .helpers import DatabaseEntry, restart_edge
from .stubs import HttpStub, TokenEndpoint, trust_endpoints

GOOGLE_SCOPE, AZURE_RESOURCE = "https://www.googleapis.com/auth/sqlservice.login", "https://ossrdbms-aad.database.windows.net"
ENTRA_FIELDS = {"client_id": "client", "grant_type": "client_credentials", "scope": f"{AZURE_RESOURCE}/.default"}
FAILURES = {"down": None, "overloaded": (503, b""), "not JSON": (200, b"<html>hidden\xff"), "other JSON": (200, ["hidden"]),
            "huge": (200, b"[" * 2_000_000)}


class Cloud:
    """A provider's secret store, and its database."""

    def __init__(self, dev, store, database):
        self.dev, self.store, self.database = dev, store, database

    def restart_edge(self, **variables):
        url, token_file = self.store.url, self.dev.work / "identity.token"
        token_file.write_text("identity\n")
        common = {"GCE_METADATA_HOST": url.removeprefix("http://"), "AZURE_POD_IDENTITY_AUTHORITY_HOST": url, "AZURE_AUTHORITY_HOST": url + "/",
                  "AZURE_CLIENT_ID": "client", "AZURE_TENANT_ID": "tenant", "AWS_ENDPOINT_URL_SECRETS_MANAGER": url,
                  "AWS_REGION": "eu-west-1", "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key"}
        restart_edge(self.dev, common | variables, vault_address=url, vault_token_file=str(token_file),
                     credential_sources=["cloud-sql", "azure", "rds-iam", "aws-secret:*", "vault:*"], credential_hosts=[f"localhost:{self.database.port}"])

    def issue(self, **lifetime):
        """Replaces the one valid token. The answer has the fields of every kind of store."""
        token = secrets.token_urlsafe(1800)
        self.store.answer = 200, {"access_token": token, "SecretString": token, "data": {"password": token, "ttl": 3600},
                                  **(lifetime or {"expires_in": 3599})}
        self.database.accepts = lambda user, password: password == token

    def entry(self, source, **options):
        return DatabaseEntry(self.dev, password_from=source, **self.database.entry | options)

    def token_request(self, source, **lifetime):
        """Logs in with a new token, and returns the edge's request for it."""
        self.issue(**lifetime)
        shop = self.entry(source).served()
        self.store.requests.clear()
        self.issue(**lifetime)
        shop.query()
        request = self.store.requests[-1]
        count = len(self.store.requests)
        for _ in range(4):
            shop.query()
        assert len(self.store.requests) < count + 4, "the token is not cached"
        return request


@pytest.fixture(scope="module")
def cloud(new_dev):
    dev = new_dev().start("--separate")
    trust_endpoints(dev)
    with HttpStub() as store, TokenEndpoint(dev) as database:
        cloud = Cloud(dev, store, database)
        cloud.restart_edge()
        yield cloud


def test_cloud_sql_uses_the_metadata_server(cloud):
    request = cloud.token_request("cloud-sql")
    assert request[:3] == ("GET", "/computeMetadata/v1/instance/service-accounts/default/token", {"scopes": GOOGLE_SCOPE})
    assert request.headers["Metadata-Flavor"] == "Google"


def test_azure_uses_the_identity_of_a_virtual_machine(cloud):
    request = cloud.token_request("azure", expires_in="3599")
    assert request[:3] == ("GET", "/metadata/identity/oauth2/token", {"api-version": "2018-02-01", "client_id": "client", "resource": AZURE_RESOURCE})
    assert request.headers["Metadata"] == "true"


def test_an_expired_token_is_not_used(cloud):
    cloud.issue(expires_in=0)
    shop = cloud.entry("azure").served()
    cloud.store.answer = None
    with pytest.raises(psycopg2.OperationalError):
        shop.query()


@pytest.mark.parametrize("source", ["cloud-sql", "aws-secret:shop", "vault:database/static-creds/shop"])
def test_a_failing_store_leaves_the_last_secret_in_use(cloud, source):
    def works_after(answer):
        """Makes the edge ask the store again, by rejecting one login."""
        cloud.store.answer, cloud.database.accepts = answer, lambda user, password: False
        cloud.store.requests.clear()
        with pytest.raises(psycopg2.OperationalError):
            shop.query()
        assert cloud.store.requests
        cloud.database.accepts = accepts
        try:
            return bool(shop.query())
        except psycopg2.OperationalError:
            return False

    cloud.issue()
    shop, accepts = cloud.entry(source).served(), cloud.database.accepts
    # The other stores are read again for 1.5 seconds after each rejection.
    for name in FAILURES if source == "cloud-sql" else ["down", "not JSON"]:
        assert works_after(FAILURES[name]), name
    if source == "aws-secret:shop":
        for damaged in '{"password":"trunc', '{"password":""}':
            assert works_after((200, {"SecretString": damaged})), damaged
    assert not works_after((403, {"error": "access_denied", "__type": "AccessDeniedException", "errors": ["permission denied"]}))


@pytest.mark.parametrize("failure, cause", [("down", "cannot be reached"), ("not JSON", "not understood")])
def test_a_failing_store_is_reported_without_its_response(cloud, failure, cause):
    cloud.store.answer = FAILURES[failure]
    error = cloud.entry("aws-secret:unread").error()
    assert "aws-secret:unread" in error and cause in error and "hidden" not in error


def test_a_token_is_not_sent_to_a_host_that_the_edge_does_not_list(cloud):
    cloud.issue()
    with TokenEndpoint(cloud.dev) as own:
        for source, hosts in ("azure", "localhost"), ("cloud-sql", f"localhost,localhost:{cloud.database.port}"):
            assert f'"localhost:{own.port}" to credential_hosts' in cloud.entry(source, **own.entry | {"host": hosts}).error()
        assert not own.passwords
        try:
            restart_edge(cloud.dev, {"GCE_METADATA_HOST": f"127.0.0.1:{cloud.store.port}"},
                         credential_hosts=[f"localhost:{server.port}" for server in (own, cloud.database)])
            until("the token to arrive once the host is listed", lambda: own.passwords)
        finally:
            cloud.restart_edge()


def test_a_token_is_not_sent_to_an_unverified_server(cloud):
    assert "its identity is not verified" in cloud.entry("rds-iam", tls="require", tls_ca_file=None).error()
    assert not any("X-Amz-Signature" in password for password in cloud.database.passwords)
    cloud.entry("rds-iam")
    until("the token to arrive with verify-full", lambda: "X-Amz-Signature" in "".join(cloud.database.passwords))


@pytest.mark.parametrize("options", ["drop", "Feature not supported: RDS Proxy currently doesn’t support command-line options."], ids=["drops", "refuses"])
def test_a_proxy_that_does_not_forward_options_is_refused(cloud, options, monkeypatch):
    cloud.issue()
    monkeypatch.setattr(cloud.database, "options", options)
    assert "pooler" in cloud.entry("azure").error()


def test_cloud_sql_signs_an_assertion_with_the_key_of_a_service_account(cloud):
    work, url = cloud.dev.work, f"{cloud.store.url}/token"
    tools.run("openssl", "genpkey", "-algorithm", "RSA", "-out", work / "account.key")
    (work / "account.json").write_text(json.dumps({"client_email": "edge@example.org", "token_uri": url, "private_key": (work / "account.key").read_text()}))
    cloud.restart_edge(GOOGLE_APPLICATION_CREDENTIALS=str(work / "account.json"))
    fields = cloud.token_request("cloud-sql").fields
    assert fields["grant_type"] == "urn:ietf:params:oauth:grant-type:jwt-bearer"
    header, claims, signature = (base64.urlsafe_b64decode(part + "==") for part in fields["assertion"].split("."))
    (work / "signature").write_bytes(signature)
    tools.run("openssl", "dgst", "-sha256", "-prverify", "account.key", "-signature", "signature", cwd=work, input=fields["assertion"].rpartition(".")[0])
    claims = json.loads(claims)
    assert json.loads(header)["alg"] == "RS256" and claims.pop("iat") <= time.time() < claims.pop("exp")
    assert claims == {"iss": "edge@example.org", "scope": GOOGLE_SCOPE, "aud": url}


def test_azure_uses_a_workload_identity(cloud):
    cloud.restart_edge(AZURE_FEDERATED_TOKEN_FILE=str(cloud.dev.work / "identity.token"))
    proof = {"client_assertion": "identity", "client_assertion_type": "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"}
    assert cloud.token_request("azure")[:3] == ("POST", "/tenant/oauth2/v2.0/token", ENTRA_FIELDS | proof)


def test_azure_uses_a_client_secret(cloud):
    cloud.restart_edge(AZURE_CLIENT_SECRET="a&b=c~")
    assert cloud.token_request("azure")[:3] == ("POST", "/tenant/oauth2/v2.0/token", ENTRA_FIELDS | {"client_secret": "a&b=c~"})


def test_azure_uses_the_identity_of_a_container_app(cloud):
    cloud.restart_edge(IDENTITY_ENDPOINT=f"{cloud.store.url}/msi/token", IDENTITY_HEADER="proof")
    request = cloud.token_request("azure", expires_on=str(int(time.time()) + 3600))
    assert request[:3] == ("GET", "/msi/token", {"api-version": "2019-08-01", "client_id": "client", "resource": AZURE_RESOURCE})
    assert request.headers["X-IDENTITY-HEADER"] == "proof"
