"""Runs Wagtail, a content management system, for loadtest/run publish. It starts in the directory of a new project.

Usage: application.py DATABASE-URL [migrate]

Without `migrate`, each line of input makes it serve an editor's pages, and print the seconds and statements for each request.
"""

import os
import sys
import time
import urllib.parse

import django

PAGES = ["/", "/search/?query=home", "/admin/", "/admin/pages/1/", "/admin/pages/3/edit/", "/admin/pages/3/history/", "/admin/users/"]
VISITS = 3

sys.path.insert(0, os.getcwd())
os.environ["DJANGO_SETTINGS_MODULE"] = "cms.settings.dev"

from cms.settings import dev as settings

url = urllib.parse.urlsplit(sys.argv[1])
settings.DEBUG = False
settings.STORAGES["staticfiles"]["BACKEND"] = "django.contrib.staticfiles.storage.StaticFilesStorage"
settings.DATABASES["default"] = {
    "ENGINE": "django.db.backends.postgresql", "HOST": url.hostname, "PORT": url.port, "NAME": url.path[1:], "CONN_MAX_AGE": None,
    "USER": urllib.parse.unquote(url.username), "PASSWORD": urllib.parse.unquote(url.password), "OPTIONS": {"sslmode": "require"},
}
settings.INSTALLED_APPS.append("django.contrib.postgres")
django.setup()

from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection
from django.test import Client


def serve_pages():
    client = Client()
    client.force_login(User.objects.get())
    statements = []

    def count(execute, sql, *arguments):
        statements.append(sql)
        return execute(sql, *arguments)

    for _ in sys.stdin:
        statements.clear()
        started = time.perf_counter()
        with connection.execute_wrapper(count):
            for page in PAGES * VISITS:
                assert client.get(page).status_code == 200, page
        request_count = len(PAGES) * VISITS
        print((time.perf_counter() - started) / request_count, len(statements) / request_count, flush=True)


if sys.argv[2:] == ["migrate"]:
    call_command("migrate", verbosity=0)
    User.objects.create_superuser("editor", "editor@example.org")
else:
    serve_pages()
