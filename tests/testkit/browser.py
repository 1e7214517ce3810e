#!/usr/bin/env python3
"""A minimal browser for the sample identity provider. As `$BROWSER`, it logs in as Dana."""

import http.cookiejar
import sys
import urllib.error
import urllib.parse
import urllib.request

DANA = "u-1001"


class StopAtCallback(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, request, file, code, message, headers, url):
        is_callback = urllib.parse.urlsplit(url).path.endswith("/callback")
        return None if is_callback else super().redirect_request(request, file, code, message, headers, url)


def authenticate(url, account=DANA, mfa=False):
    """Logs in at the provider, and returns the URL that it redirects to without opening it."""
    browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar()), StopAtCallback)
    login_page = browser.open(url, timeout=30).url
    try:
        browser.open(login_page, urllib.parse.urlencode({"account": account, **({"mfa": "on"} if mfa else {})}).encode(), timeout=30)
    except urllib.error.HTTPError as redirect:
        return redirect.headers["Location"]
    raise AssertionError("the provider did not redirect to the callback")


def visit(url):
    """Opens a URL and returns the status code."""
    try:
        return urllib.request.urlopen(url, timeout=60).status
    except urllib.error.HTTPError as error:
        return error.code


if __name__ == "__main__":
    visit(authenticate(sys.argv[1]))
