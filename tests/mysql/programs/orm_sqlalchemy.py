"""Creates, alters and uses tables with SQLAlchemy and Alembic. The connection is in MYSQL_* variables."""

import os

import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import orm
from sqlalchemy.dialects.mysql import insert

url = sa.URL.create("mysql+pymysql", os.environ["MYSQL_USER"], os.environ["MYSQL_PWD"], "127.0.0.1", int(os.environ["MYSQL_TCP_PORT"]), "app")
engine = sa.create_engine(url, connect_args={"ssl_ca": os.environ["WRIT_CA"]}, pool_pre_ping=True)


class Base(orm.DeclarativeBase):
    pass


class Author(Base):
    __tablename__ = "authors"
    id = sa.Column(sa.Integer, primary_key=True)
    email = sa.Column(sa.String(80), unique=True)
    books = orm.relationship("Book", cascade="all, delete-orphan")


class Book(Base):
    __tablename__ = "books"
    id = sa.Column(sa.Integer, primary_key=True)
    author_id = sa.Column(sa.ForeignKey("authors.id"))
    details = sa.Column(sa.JSON)


Base.metadata.create_all(engine)
with engine.begin() as connection:
    migration = Operations(MigrationContext.configure(connection))
    migration.add_column("books", sa.Column("pages", sa.Integer))
    migration.alter_column("books", "pages", new_column_name="length", existing_type=sa.Integer)
    migration.create_index("by_length", "books", ["length"])
with orm.Session(engine) as session:
    session.add_all(Author(email=f"a{n}@example.com", books=[Book(details={"n": k}) for k in range(n)]) for n in range(5))
    session.commit()
    session.execute(insert(Author).values(id=1, email="new@example.com").on_duplicate_key_update(email="new@example.com"))
    session.delete(session.scalars(sa.select(Author).where(Author.id == 5).with_for_update()).one())
    session.commit()
    most = sa.select(Author.email).join(Author.books).group_by(Author.id).order_by(sa.func.count().desc()).limit(1)
    print(session.scalar(most), session.query(Book).filter(Book.details["n"].as_integer() == 0).count(), sa.inspect(engine).get_columns("books")[-1]["name"])
