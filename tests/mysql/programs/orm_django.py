"""Migrates Django's own apps, and uses their models. The connection is in MYSQL_* variables."""

import os

import django
from django.conf import settings

login = dict(HOST="127.0.0.1", PORT=os.environ["MYSQL_TCP_PORT"], USER=os.environ["MYSQL_USER"], PASSWORD=os.environ["MYSQL_PWD"], NAME="app")
ca = os.environ["WRIT_CA"]
settings.configure(DATABASES={"default": dict(login, ENGINE="django.db.backends.mysql", OPTIONS={"ssl": {"ca": ca}} if ca else {})},
                   INSTALLED_APPS=[f"django.contrib.{it}" for it in ("contenttypes", "auth", "sessions")], SECRET_KEY="test", USE_TZ=True)
django.setup()

from django.contrib.auth.models import Group, User
from django.core.management import call_command
from django.db import IntegrityError, transaction
from django.db.models import Count, F

call_command("migrate", verbosity=0)
group, _ = Group.objects.get_or_create(name="staff")
User.objects.bulk_create(User(username=f"user{n}", email=f"user{n}@example.com") for n in range(30))
group.user_set.add(*User.objects.order_by("id")[:10])
with transaction.atomic():
    user = User.objects.select_for_update().get(username="user3")
    user.first_name = "Zoë"
    user.save()
    try:
        with transaction.atomic():
            User.objects.create(username="user3")
    except IntegrityError:
        pass
User.objects.filter(groups=group).update(last_name=F("username"))
User.objects.filter(username__startswith="user2").delete()
call_command("inspectdb", stdout=open(os.devnull, "w"))
print(User.objects.count(), Group.objects.annotate(n=Count("user")).get().n, User.objects.filter(first_name__icontains="zo").get().last_name)
