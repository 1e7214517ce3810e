"""Requests to the JSON API."""

import json
import urllib.error
import urllib.request


def send(dev, line, body=None, who="ADMIN", **headers):
    verb, path = line.split()
    token = {"Authorization": f"Bearer {dev.env[f'WRIT_TOKEN_{who}']}"} if who else {}
    headers = {"Content-Type": "application/json", **token, **{name.replace("_", "-"): value for name, value in headers.items()}}
    data = json.dumps(body).encode() if isinstance(body, dict) else body
    try:
        return urllib.request.urlopen(urllib.request.Request(dev.env["WRIT_API_URL"] + path, data, headers, method=verb), timeout=60)
    except urllib.error.HTTPError as error:
        return error


def call(dev, line, body=None, status=200, **options):
    with send(dev, line, body, **options) as response:
        reply = json.load(response)
        assert (response.status, response.headers["Content-Type"]) == (status, f"application/{'' if status < 300 else 'problem+'}json"), reply
        return reply
