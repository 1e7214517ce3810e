"""A Django application whose model django-pghistory tracks. It migrates, or with the argument `save` changes a row in a context."""

import os
import pathlib
import sys

import django
import django.conf
import django.core.management
import psycopg

MODELS = """
import pghistory
from django.db import models

@pghistory.track()
class Client(models.Model):
    email = models.EmailField(unique=True)
    plan = models.TextField(default="basic")
"""

package = pathlib.Path(os.environ["APP_DIRECTORY"], "crm")
package.mkdir(exist_ok=True)
(package / "__init__.py").touch()
(package / "models.py").write_text(MODELS, encoding="utf-8")
sys.path.append(str(package.parent))

options = psycopg.conninfo.conninfo_to_dict(os.environ["DATABASE_URL"])
database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
apps = ["django.contrib.contenttypes", "django.contrib.auth", "pghistory", "pgtrigger", "crm"]
django.conf.settings.configure(INSTALLED_APPS=apps, DATABASES={"default": database})
django.setup()

if sys.argv[1:] == ["save"]:
    import pghistory
    from crm.models import Client

    with pghistory.context(ticket=7):
        client = Client.objects.get(pk=3)
        client.plan = "pro"
        client.save()
else:
    django.core.management.call_command("makemigrations", "crm")
    django.core.management.call_command("migrate")
