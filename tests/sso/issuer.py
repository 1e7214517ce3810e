"""A stand-in for a CI platform or a second identity provider, neither of which can run here."""

import base64
import http.server
import json
import subprocess
import threading


class TokenIssuer(http.server.ThreadingHTTPServer):
    """Serves a discovery document and the public part of `key`. `documents` has the response for each path."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(self.server.documents[self.path]).encode())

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


def encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def signed(key, claims):
    text = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
    signature = subprocess.run(["openssl", "dgst", "-sha256", "-sign", key], input=text.encode(), capture_output=True, check=True)
    return f"{text}.{encoded(signature.stdout)}"
