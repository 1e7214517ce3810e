"""Loads customers with an ORM, changes one column and saves them. Arguments: a libpq URL, and `django` or `sqlalchemy`.

Prints the database role, and the error of a filter on a masked column.
"""

import sys
from urllib.parse import parse_qsl, unquote, urlsplit


def django(url):
    import django
    from django.conf import settings
    from django.db import DatabaseError, connection, models, transaction

    url = urlsplit(url)
    settings.configure(DATABASES={"default": {
        "ENGINE": "django.db.backends.postgresql", "NAME": url.path.lstrip("/"), "USER": unquote(url.username),
        "PASSWORD": unquote(url.password), "HOST": url.hostname, "PORT": url.port, "OPTIONS": dict(parse_qsl(url.query)),
    }})
    django.setup()

    class Customer(models.Model):
        id = models.BigIntegerField(primary_key=True)
        customer_uuid, birth_date, created_at = models.UUIDField(), models.DateField(), models.DateTimeField()
        full_name, email, phone, ssn, card_number, address, notes, loyalty_tier = (models.TextField() for _ in range(8))

        class Meta:
            app_label, db_table = "shop", "customers"

    with transaction.atomic():
        for customer in Customer.objects.select_for_update().filter(id__lte=10):
            customer.loyalty_tier = "django"
            customer.save()
    assert Customer.objects.filter(loyalty_tier="django").distinct().count() == 10
    with connection.cursor() as cursor:
        print(cursor.execute("SELECT current_user").fetchone()[0])
    try:
        Customer.objects.filter(email__endswith=".org").count()
    except DatabaseError as error:
        print(error)


def sqlalchemy(url):
    from sqlalchemy import create_engine, exc, func, orm, select
    from sqlalchemy.ext.automap import automap_base

    engine, base = create_engine("postgresql+psycopg://" + url.split("://")[1]), automap_base()
    base.prepare(autoload_with=engine)
    Customer = base.classes.customers
    with orm.Session(engine) as session:
        for customer in session.scalars(select(Customer).where(Customer.id <= 10)).all():
            customer.loyalty_tier = "sqlalchemy"
            # SQLAlchemy would otherwise send only the changed column.
            for column in Customer.__table__.columns.keys()[1:]:
                orm.attributes.flag_modified(customer, column)
        session.commit()
        print(session.scalar(select(func.current_user())))
        try:
            session.scalar(select(func.count()).where(Customer.email.endswith(".org")))
        except exc.DatabaseError as error:
            print(error)


{"django": django, "sqlalchemy": sqlalchemy}[sys.argv[2]](sys.argv[1])
