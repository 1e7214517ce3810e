"""A real Vault, whose database secrets engine owns the password of `shop_app`."""

import json
import urllib.request

from testkit import tools
from testkit.dev import PATIENCE_SECONDS, until

from .helpers import database_port

STATIC_ROLE = "vault:database/static-creds/shop"


class VaultServer:
    def __init__(self, dev, port_number=0):
        address = f"127.0.0.1:{dev.spare_port(port_number)}"
        self.url, self.token_file = f"http://{address}", dev.work / "vault.token"
        self.process = dev.spawn("vault", tools.conda("vault", "vault") / "vault", "server", "-dev", "-dev-no-store-token",
                                 "-dev-root-token-id=root", f"-dev-listen-address={address}")
        until("Vault", lambda: self.call("secret/config"), interval=0.1, ignore=OSError)

    def call(self, path, body=None):
        request = urllib.request.Request(f"{self.url}/v1/{path}", None if body is None else json.dumps(body).encode(), {"X-Vault-Token": "root"})
        with urllib.request.urlopen(request, timeout=PATIENCE_SECONDS) as response:
            return json.loads(response.read() or "{}")

    def issue_token(self):
        self.token_file.write_text(self.call("auth/token/create", {"policies": ["edge"]})["auth"]["client_token"])


class Vault(VaultServer):
    def __init__(self, dev):
        super().__init__(dev)
        self.call("sys/mounts/database", {"type": "database"})
        self.call("database/config/shop", {
            "plugin_name": "postgresql-database-plugin", "allowed_roles": "*", "username": "postgres", "password": dev.superuser_password(),
            "connection_url": "postgresql://{{username}}:{{password}}@" + f"127.0.0.1:{database_port(dev)}/postgres?sslmode=disable"})
        self.rotate_every("24h")
        policy = "".join(f'path "{path}" {{ capabilities = ["read"] }}\n' for path in ("database/static-creds/*", "secret/data/*"))
        self.call("sys/policies/acl/edge", {"policy": policy})
        self.issue_token()
        self.edge_options = {"vault_address": self.url, "vault_token_file": str(self.token_file),
                             "credential_sources": [STATIC_ROLE, "vault:secret/data/writ/*"], "credential_hosts": [f"127.0.0.1:{database_port(dev)}"]}

    def password(self):
        return self.call("database/static-creds/shop")["data"]["password"]

    def rotate(self):
        self.call("database/rotate-role/shop", {})

    def rotate_every(self, period):
        self.call("database/static-roles/shop", {"db_name": "shop", "username": "shop_app", "rotation_period": period})
