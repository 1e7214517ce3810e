"""A delegation from a sample user, and plain HTTP calls with its token."""

import json
import urllib.error
import urllib.request

from testkit.dev import until

CALL_SECONDS_MAX = 25


def post(dev, token, method, params, accept="application/json, text/event-stream"):
    """Sends one JSON-RPC request to the MCP server. Returns the HTTP status and the body."""
    headers = {"Content-Type": "application/json", "Accept": accept,
               "MCP-Protocol-Version": "2025-11-25", "Authorization": f"Bearer {token}"}
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode()
    try:
        with urllib.request.urlopen(urllib.request.Request(dev.env["WRIT_MCP_URL"], body, headers), timeout=CALL_SECONDS_MAX) as reply:
            return reply.status, json.load(reply)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)


class Delegation:
    """Keeps no connection, so every call is like one from a restarted client."""

    def __init__(self, dev, purpose, *options, who="DEVELOPER"):
        run = dev.writ("agent", "run", "--keep", "--purpose", purpose, *options, "--", "printenv", "WRIT_DELEGATION", "WRIT_TOKEN", token=who)
        self.dev, (self.id, self.token) = dev, run.stdout.split()

    def call(self, tool, **arguments):
        status, reply = post(self.dev, self.token, "tools/call", {"name": tool, "arguments": arguments})
        assert status == 200 and "result" in reply, reply
        result = reply["result"]
        assert len(json.dumps(result, ensure_ascii=False, separators=(",", ":"))) <= 30_000
        assert result["isError"] == ("error" in result["structuredContent"])
        return result["structuredContent"]

    def rows(self, sql):
        result = self.call("query", sql=sql)
        assert "error" not in result, result
        return result["rows"]

    def refusal(self, tool, **arguments):
        """Returns the error of a call that must fail."""
        result = self.call(tool, **arguments)
        assert result.get("error") and result["error"]["message"] and result["error"]["next_step"], result
        return result["error"]

    def held(self, sql):
        """Proposes a change that must wait for people."""
        result = self.call("propose_change", sql=sql)
        assert result["status"] == "waiting", result
        return result

    def outcome(self, change):
        """Waits until a change has ended."""
        def ended():
            result = self.call("wait", handle=change["handle"], seconds=2)
            return result["status"] not in ("waiting", "running") and result
        return until("the change to end", ended, 60, interval=0.2)

    def psql(self, *commands):
        return self.dev.run(["psql", self.dev.url("AGENT").replace(self.dev.password("AGENT"), self.token), "-XAt",
                             *(part for command in commands for part in ("-c", command))], check=False)


def counted_table(dev, name):
    """Creates a table with three rows. Returns a function that says how many DELETE statements have run on it."""
    dev.direct(f"CREATE TABLE {name} (id int PRIMARY KEY); INSERT INTO {name} VALUES (1), (2), (3); CREATE SEQUENCE {name}_runs;"
               f"CREATE FUNCTION {name}_count() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM nextval('{name}_runs'); RETURN NULL; END$$;"
               f"GRANT SELECT (id) ON {name} TO shop_restricted;"
               f"CREATE TRIGGER count BEFORE DELETE ON {name} EXECUTE FUNCTION {name}_count()")
    until("the edge to see the table", lambda: dev.psql("AGENT", f"SELECT count(*) FROM {name}", check=False).stdout.strip() == "3", 60, 0.2)
    return lambda: int(dev.direct(f"SELECT CASE WHEN is_called THEN last_value ELSE 0 END FROM {name}_runs"))


def from_lake(dev, query):
    """Waits until a query on the lake returns rows."""
    return until(query, lambda: dev.lake(query), 60, interval=0.5)
