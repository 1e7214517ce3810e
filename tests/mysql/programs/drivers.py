"""Runs ordinary work through one Python driver. Usage: drivers.py DRIVER, with the connection in MYSQL_* variables."""

import datetime
import os
import sys

driver, ca = sys.argv[1], os.environ["WRIT_CA"]
login = dict(host="127.0.0.1", port=int(os.environ["MYSQL_TCP_PORT"]), user="dana", password=os.environ["MYSQL_PWD"], database="shop")
options = {}
if driver == "pymysql":
    import pymysql as module
    connection = module.connect(**login, ssl_ca=ca, ssl_verify_identity=True, max_allowed_packet=64 << 20)
elif driver == "mysqlclient":
    import MySQLdb as module
    connection = module.connect(**login, ssl={"ca": ca}, charset="utf8mb4")
else:
    import mysql.connector as module
    connection = module.connect(**login, ssl_ca=ca, ssl_verify_identity=True, use_pure=driver == "connector-pure")
    options = {"prepared": True}


def run(sql, *values):
    cursor = connection.cursor(**options)
    cursor.execute(sql, values)
    rows = cursor.fetchall() if cursor.description else cursor.rowcount
    cursor.close()
    return rows


print(*run("SELECT id, ssn, birth_date FROM customers WHERE id = %s AND created_at < %s", 1, datetime.datetime(2030, 1, 1))[0])
print(run("UPDATE products SET title = %s WHERE id = %s", "it's \\ ü 🙂", 5), run("SELECT title FROM products WHERE id = 5")[0][0])
connection.rollback()
print(run("SELECT title FROM products WHERE id = 5")[0][0])
if driver == "connector-pure":
    # This driver cuts a binary row after 16 MB, also without a proxy.
    assert run("SELECT length(%s)", "x" * 17_000_000) == [(17_000_000,)]
    options = {}
print(len(run("SELECT %s", "x" * 17_000_000)[0][0]))
try:
    run("SELECT * FROM mysql.user")
except module.Error as error:
    print(error.args[0])
