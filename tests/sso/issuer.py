"""A stand-in for a CI platform or a second identity provider, neither of which can run here."""

import base64
import http.server
import json
import subprocess
import threading
import time


class TokenIssuer(http.server.ThreadingHTTPServer):
    """Serves a discovery document and the public part of `key`. `documents` has the response for each path."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("content-type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(self.server.documents[self.path]).encode())

        def do_POST(self):
            self.rfile.read(int(self.headers["content-length"]))
            self.do_GET()

        def log_message(self, *_):
            pass

    def __init__(self, dev, endpoints=()):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.url, self.key = f"http://127.0.0.1:{self.server_port}", dev.work / f"issuer-{self.server_port}.key"
        dev.run(["openssl", "genrsa", "-out", self.key, "2048"])
        modulus = bytes.fromhex(dev.run(["openssl", "rsa", "-in", self.key, "-noout", "-modulus"]).stdout.split("=")[1])
        discovery = {"issuer": self.url, "jwks_uri": f"{self.url}/keys", **{f"{it}_endpoint": f"{self.url}/{it}" for it in endpoints}}
        self.documents = {"/.well-known/openid-configuration": discovery,
                          "/keys": {"keys": [{"kty": "RSA", "kid": "1", "n": encoded(modulus), "e": "AQAB"}]}}
        threading.Thread(target=self.serve_forever, daemon=True).start()


class LoginIssuer(TokenIssuer):
    """An identity provider for the client "writ" that accepts every code."""

    def __init__(self, dev):
        super().__init__(dev, ["authorization", "token", "device_authorization"])
        self.name = f"provider-{self.server_port}"

    def set_claims(self, claims, duration=int):
        """Sets the claims of the next logins and renewals. `duration` is the type in which seconds are sent."""
        now = int(time.time())
        token = signed(self.key, {"iss": self.url, "aud": "writ", "iat": now, "exp": now + 3600, **claims})
        self.documents["/device_authorization"] = {"device_code": "device", "user_code": "ABCD", "verification_uri": self.url,
                                                   "expires_in": duration(300), "interval": duration(1)}
        self.documents["/token"] = {"token_type": "Bearer", "access_token": "access", "refresh_token": "refresh", "id_token": token,
                                    "expires_in": duration(3599)}


def encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def signed(key, claims):
    text = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
    signature = subprocess.run(["openssl", "dgst", "-sha256", "-sign", key], input=text.encode(), capture_output=True, check=True)
    return f"{text}.{encoded(signature.stdout)}"
