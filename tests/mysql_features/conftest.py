"""The servers of these tests are those of the MySQL suite."""

from mysql.conftest import server

__all__ = ["server"]
