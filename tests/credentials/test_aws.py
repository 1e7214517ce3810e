"""AWS Secrets Manager against moto, which checks signatures, and RDS IAM tokens against botocore's."""

import datetime
import json
import secrets
import socket
import threading
import urllib.parse
import urllib.request
import uuid
from unittest import mock

import psycopg2
import pytest

from testkit import tools
from testkit.dev import CREATES_TABLES, until

from .helpers import DatabaseEntry, Load, database_port, query, restart_edge
from .stubs import TokenEndpoint, trust_endpoints

REGION = "eu-west-1"


def allow(action, **target):
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": action, **target}]})


class Aws:
    """Starts moto. `variables` has the temporary keys of the edge's role, which may only read secrets."""

    def __init__(self, dev):
        port = dev.spare_port(0)
        until("moto", lambda: not socket.create_connection(("127.0.0.1", port)).close(), ignore=OSError)
        tools.importable("boto3", "boto3>=1.41")
        import boto3
        self.url, self.session, self.signing = f"http://127.0.0.1:{port}", boto3.Session("setup", "setup", region_name=REGION), threading.Lock()
        edge, rotator = self.role_keys("edge", "secretsmanager:GetSecretValue"), self.role_keys("rotator", "secretsmanager:*")
        self.secrets, self.rds = self.client("secretsmanager", **rotator), self.client("rds", **edge)
        self.variables = {name.upper(): value for name, value in edge.items()} | {"AWS_REGION": REGION, "AWS_ENDPOINT_URL_SECRETS_MANAGER": self.url}
        # From here on, moto checks signatures and permissions.
        urllib.request.urlopen(urllib.request.Request(f"{self.url}/moto-api/reset-auth", b"0", {"Content-Type": "text/plain"})).close()

    def client(self, service, **keys):
        return self.session.client(service, endpoint_url=self.url, **keys)

    def role_keys(self, name, action):
        iam = self.client("iam")
        role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=allow("sts:AssumeRole", Principal={"AWS": "*"}))["Role"]
        iam.put_role_policy(RoleName=name, PolicyName=name, PolicyDocument=allow(action, Resource="*"))
        keys = self.client("sts").assume_role(RoleArn=role["Arn"], RoleSessionName=name)["Credentials"]
        return {"aws_access_key_id": keys["AccessKeyId"], "aws_secret_access_key": keys["SecretAccessKey"], "aws_session_token": keys["SessionToken"]}

    def is_botocore_token(self, token, port, user):
        """Compares a token with the one that botocore makes at the same time. The order of the parameters has no meaning."""
        def parts(text):
            return sorted(text.replace("?", "&").split("&"))

        time = datetime.datetime.strptime(dict(urllib.parse.parse_qsl(token))["X-Amz-Date"], "%Y%m%dT%H%M%S%z")
        with self.signing, mock.patch("botocore.auth.get_current_datetime", return_value=time):
            expected = self.rds.generate_db_auth_token("localhost", port, user)
        return parts(token) == parts(expected) and abs(datetime.datetime.now(datetime.UTC) - time) < datetime.timedelta(minutes=5)


class Secret:
    """A database secret, with the steps of AWS's rotation functions."""

    def __init__(self, dev, aws, user, prefix="writ"):
        self.dev, self.store, self.name = dev, aws.secrets, f"{prefix}/{secrets.token_hex(4)}"
        self.source, self.login = f"aws-secret:{self.name}", {"username": user, "password": secrets.token_hex()}
        created = self.store.create_secret(Name=self.name, SecretString=json.dumps(self.login))
        self.arn, self.current, self.pending = created["ARN"], created["VersionId"], None
        self.set_password()

    def set_password(self):
        self.dev.as_superuser("ALTER ROLE {username} PASSWORD '{password}'".format(**self.login))

    def start_rotation(self, user):
        self.login, self.pending = {"username": user, "password": secrets.token_hex()}, str(uuid.uuid4())
        self.store.put_secret_value(SecretId=self.name, ClientRequestToken=self.pending, SecretString=json.dumps(self.login), VersionStages=["AWSPENDING"])
        self.set_password()

    def finish_rotation(self):
        self.store.update_secret_version_stage(SecretId=self.name, VersionStage="AWSCURRENT", MoveToVersionId=self.pending, RemoveFromVersionId=self.current)
        self.current = self.pending


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev()
    dev.spawn("moto", tools.venv("moto", "moto[server]"), "-m", "moto.server", "-p", dev.spare_port(0))
    trust_endpoints(dev.start("--separate"))
    dev.apply_policy(CREATES_TABLES)
    dev.as_superuser("CREATE ROLE shop_app_clone LOGIN IN ROLE shop_app")
    return dev


@pytest.fixture(scope="module")
def rds(dev):
    with TokenEndpoint(dev) as endpoint:
        yield endpoint


@pytest.fixture(scope="module", autouse=True)
def aws(dev, rds):
    aws = Aws(dev)
    rds.accepts = lambda user, token: aws.is_botocore_token(token, rds.port, user)
    restart_edge(dev, aws.variables, credential_sources=["rds-iam", "aws-secret:writ/*", "aws-secret:arn:*"],
                 credential_hosts=[f"127.0.0.1:{database_port(dev)}", f"localhost:{rds.port}"])
    return aws


def test_single_user_rotation_fails_no_statement(dev, aws):
    secret = Secret(dev, aws, "shop_app")
    with Load(DatabaseEntry(dev, password_from=f"aws-secret:{secret.arn}").served().query) as load:
        for _ in range(2):
            secret.start_rotation("shop_app")
            current = json.loads(aws.secrets.get_secret_value(SecretId=secret.name)["SecretString"])
            with pytest.raises(psycopg2.OperationalError, match="password authentication failed"):
                query(dev.url("DIRECT"), password=current["password"])
            load.advance()  # Only the AWSPENDING version works now.
            secret.finish_rotation()
            load.advance()


def test_alternating_users_fail_no_statement_and_the_first_owns_new_tables(dev, aws):
    secret = Secret(dev, aws, "shop_app")
    shop = DatabaseEntry(dev, password_from=secret.source).served()
    with Load(shop.query) as load:
        secret.start_rotation("shop_app_clone")
        secret.finish_rotation()
        load.advance()
        secret.start_rotation("shop_app")  # The cached password stops working.
        load.advance()
        assert shop.query("SELECT session_user") == "shop_app_clone"
        shop.query("CREATE TABLE made_by_clone ()")
        secret.finish_rotation()
        secret.start_rotation("shop_app_clone")
        load.advance()
    assert set(load.results) == {"shop_app"} and shop.query("SELECT session_user") == "shop_app"
    assert shop.query("SELECT tableowner FROM pg_tables WHERE tablename = 'made_by_clone'") == "shop_app"


def test_roles_need_a_secret_of_their_own_if_the_main_password_changes(dev, aws):
    main = Secret(dev, aws, "shop_app")
    with pytest.raises(AssertionError, match="--role-secret-file"):
        DatabaseEntry(dev, password_from=main.source, no_roles=False)

    aws.secrets.create_secret(Name="writ/short", SecretString='{"password": "guessable"}')
    shop = DatabaseEntry(dev, password_from=main.source, no_roles=False, role_secret_from="aws-secret:writ/short")
    refused = dev.writ("databases", "harden", shop.name, "--apply", token="ADMIN", check=False)
    assert refused.returncode and "fewer than 16 characters" in refused.stderr

    aws.secrets.create_secret(Name="writ/roles", SecretString='{"password": "only for the roles"}')
    shop = DatabaseEntry(dev, password_from=main.source, no_roles=False, role_secret_from="aws-secret:writ/roles")
    assert shop.query(who="ANALYST") == f"{shop.name}_restricted"
    main.start_rotation("shop_app_clone")
    main.finish_rotation()
    assert shop.query(who="ANALYST") == f"{shop.name}_restricted"


def test_a_secret_that_the_edge_does_not_list_is_refused(dev, aws):
    source = Secret(dev, aws, "shop_app", prefix="payroll").source
    assert f'"{source}" to credential_sources' in DatabaseEntry(dev, password_from=source).error()


def test_a_secret_without_a_password_is_reported_but_not_shown(dev, aws):
    aws.secrets.create_secret(Name="writ/other", SecretString='{"key": "hidden"}')
    error = DatabaseEntry(dev, password_from="aws-secret:writ/other").error()
    assert "has no `password` field" in error and "hidden" not in error


def test_an_rds_token_equals_that_of_botocore(dev, rds):
    user = "app+é ~@example.org"
    dev.as_superuser(f'CREATE ROLE "{user}" LOGIN IN ROLE shop_app')
    assert DatabaseEntry(dev, password_from="rds-iam", username=user, **rds.entry).served().query() == user
    assert "PAM authentication failed" in DatabaseEntry(dev, password_from="rds-iam:us-east-2", **rds.entry).error()


def test_harden_creates_roles_that_log_in_with_rds_tokens(dev, aws, rds):
    dev.as_superuser("CREATE ROLE rds_iam; GRANT rds_iam TO shop_app WITH ADMIN OPTION")
    shop = DatabaseEntry(dev, password_from="rds-iam", **rds.entry).served()
    dev.writ("databases", "harden", shop.name, "--apply", "--role-secret-from", "rds-iam", token="ADMIN")
    until("the restricted role", lambda: shop.query(who="ANALYST") == f"{shop.name}_restricted", ignore=psycopg2.Error)
    members = f"SELECT count(*) FROM pg_authid WHERE rolname ^@ '{shop.name}' AND rolpassword IS NULL AND pg_has_role(oid, 'rds_iam', 'MEMBER')"
    assert query(dev.url("DIRECT"), members, user="postgres", password=dev.superuser_password()) == 2

    # The membership is accepted only while it gives no privilege.
    dev.as_superuser("GRANT pg_read_all_data TO rds_iam")
    with pytest.raises(psycopg2.OperationalError, match="member"):
        until("the refusal", lambda: not shop.query(who="ANALYST"), interval=0.2)


def test_moto_refuses_a_wrong_signature(dev, aws):
    shop = DatabaseEntry(dev, password_from=Secret(dev, aws, "shop_app").source).served()
    restart_edge(dev, aws.variables | {"AWS_SECRET_ACCESS_KEY": "wrong"})
    assert "403" in shop.error()
