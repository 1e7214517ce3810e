"""The sample database under the name `shared`, with transaction pooling."""

import json
import os

import psycopg2

from testkit.dev import until

CONNECTIONS = 3


def shared(dev, who):
    return dev.url(who).replace("/shop?", "/shared?")


def connect(dev, who="DEVELOPER"):
    connection = psycopg2.connect(shared(dev, who))
    connection.autocommit = True
    return connection, connection.cursor()


def answers(dev):
    try:
        connect(dev)[0].close()
        return True
    except psycopg2.Error:
        return False


def add_shared(dev):
    """Registers the sample database again as `shared`, and waits until the edge serves it."""
    listed = json.loads(dev.writ("databases", "list", "--json", token="ADMIN").stdout)
    shop = next(d for d in listed if d["name"] == "shop")
    password = os.path.join(dev.dir, "postgres", "secrets", "shop_app.password")
    if not os.path.exists(password):
        password = next(os.path.join(at, "shop_app.password") for at, _, files in os.walk(dev.dir)
                        if "shop_app.password" in files)
    dev.writ("databases", "add", "shared", "--environment", shop["environment"], "--owner", "dba",
             "--host", shop["host"], "--port", str(shop["port"]), "--dbname", shop["dbname"],
             "--username", shop["username"], "--password-file", password, "--tls", shop["tls"],
             "--no-roles", "--pooling", "transaction", "--connections-max", str(CONNECTIONS), token="ADMIN")
    until("the shared database", lambda: answers(dev))
