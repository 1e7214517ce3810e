"""A SCIM client."""

import json
import urllib.error
import urllib.parse
import urllib.request


def scim(dev, method, path, body=None, expect=None, token=None):
    """Sends a request, and returns the JSON of the response. Fails unless it has the status `expect`, or a 2xx status."""
    request = urllib.request.Request(dev.env["WRIT_SCIM_URL"] + path, body and json.dumps(body).encode(), method=method, headers={
        "Authorization": f"Bearer {token or dev.env['WRIT_SCIM_TOKEN']}", "Content-Type": "application/scim+json"})
    try:
        response = urllib.request.urlopen(request, timeout=60)
    except urllib.error.HTTPError as error:
        response = error
    text = response.read()
    assert response.status == expect or (not expect and response.status < 300), (response.status, text)
    return json.loads(text or "null")


def patch(dev, path, *operations, **options):
    return scim(dev, "PATCH", path, {"schemas": ["urn:ietf:params:scim:api:messages:2.0:PatchOp"], "Operations": operations}, **options)


def search(dev, endpoint, **parameters):
    return scim(dev, "GET", f"{endpoint}?{urllib.parse.urlencode(parameters)}")


def provision(dev, user, **attributes):
    """Creates the SCIM user for an employee, and returns its path."""
    return "/Users/" + scim(dev, "POST", "/Users", {"userName": user.email, "externalId": user.subject, "active": True, **attributes}, 201)["id"]


def principal(dev, name):
    return next(row for row in json.loads(dev.writ("identities", "list", "--json", token="ADMIN").stdout) if row["id"] == name)
