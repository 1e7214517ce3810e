"""Real migration tools run under exactly one approval, and leave the same schema and data as a direct run."""

import re

import pytest

from approvals.helpers import Deployment
from testkit import tools

from .helpers import plain_dump, same, wait_for_image_triggers

pytestmark = pytest.mark.timeout(900)

BEFORE = """DROP SCHEMA public CASCADE; CREATE SCHEMA public;
CREATE TABLE members (id int PRIMARY KEY, email text NOT NULL, legacy int); CREATE UNIQUE INDEX members_email ON members (email);
INSERT INTO members SELECT n, 'amara.novak' || n || '@example.org', n FROM generate_series(1, 300) n"""
RELEASE = """SET LOCAL lock_timeout = '30s'; CREATE EXTENSION pgcrypto; DROP INDEX members_email; ALTER TABLE members ADD digest text;
UPDATE members SET digest = encode(digest(email, 'sha1'), 'hex'); ALTER TABLE members DROP legacy;
DO $$ BEGIN EXECUTE 'ALTER TABLE members ALTER digest SET NOT NULL'; END $$;"""
DJANGO = {
    "settings.py": """import os, urllib.parse
url = urllib.parse.urlsplit(os.environ["DATABASE_URL"])
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": url.path[1:], "USER": url.username, "PASSWORD": url.password,
                         "HOST": url.hostname, "PORT": url.port}}
INSTALLED_APPS = [f"django.contrib.{app}" for app in "admin auth contenttypes sessions sites flatpages redirects".split()] + ["club"]
SECRET_KEY, SITE_ID = "test", 1""",
    "club/migrations/__init__.py": "",
    "club/migrations/0001_users.py": f"""from django.db import migrations
def add_users(apps, editor):
    with editor.connection.cursor() as cursor:
        cursor.execute("SELECT email FROM members ORDER BY id LIMIT 20")
        for email, in cursor.fetchall():
            apps.get_model("auth", "User").objects.create(username=email, email=email)
class Migration(migrations.Migration):
    dependencies = [("auth", "0012_alter_user_first_name_max_length")]
    operations = [migrations.RunPython(add_users), migrations.RunSQL({RELEASE!r})]""",
}
ALEMBIC = {
    "alembic.ini": "[alembic]\nscript_location = %(here)s",
    "env.py": """import os, sqlalchemy
from alembic import context
with sqlalchemy.create_engine(os.environ["DATABASE_URL"].replace("://", "+psycopg://")).begin() as connection:
    context.configure(connection=connection)
    context.run_migrations()""",
    "versions/first.py": f"""import sqlalchemy as sa
from alembic import op
revision, down_revision = "1", None
def upgrade():
    op.create_table("plans", sa.Column("id", sa.Integer, primary_key=True), sa.Column("kind", sa.Enum("free", "paid", name="kind")))
    op.add_column("members", sa.Column("plan", sa.Integer, sa.ForeignKey("plans.id")))
    op.execute({RELEASE!r})""",
}
PROJECTS = {
    "django": (DJANGO, "{python} -m django migrate --skip-checks --settings settings --pythonpath {project}"),
    "alembic": (ALEMBIC, "{python} -m alembic -c {project}/alembic.ini upgrade head"),
    "dbmate": ({"1_step.sql": f"-- migrate:up\n{RELEASE}\n-- migrate:down\n"}, "{node}/dbmate -d {project} --no-dump-schema up"),
    "node-pg-migrate": ({"1700000000001_step.sql": f"-- Up Migration\n{RELEASE}"}, "{node}/node-pg-migrate up -m {project}"),
}


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start()


@pytest.mark.parametrize("tool", PROJECTS)
def test_a_tool_needs_one_approval(dev, tmp_path, tool):
    python = tools.venv("migration-tools", "psycopg[binary]", "django", "alembic")
    node = tools.npm("migration-tools", "dbmate", "node-pg-migrate", "pg") / "node_modules/.bin"
    files, command = PROJECTS[tool]
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text, encoding="utf-8")
    command = command.format(python=python, node=node, project=tmp_path).split()
    direct = dev.url("DIRECT").split("?")[0] + "?sslmode=disable"

    def result_of(migrate):
        dev.direct(BEFORE)
        migrate()
        wait_for_image_triggers(dev)
        dump = plain_dump(dev.run(["pg_dump", "--no-acl", direct]).stdout)
        assert "digest text NOT NULL" in dump
        return re.sub(r"\d{4}-\d\d-\d\d [\d:.]+", "TIME", dump)

    same("the schema and the data", result_of(lambda: Deployment(dev, *command, options=["--may-drop", "members.legacy"]).end()),
         result_of(lambda: dev.run(command, DATABASE_URL=direct)))
