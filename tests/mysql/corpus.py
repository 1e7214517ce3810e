"""The schema, the two sets of masked values, and the statements of the two-database test."""

import random

PEOPLE = 60
SCHEMA = """
CREATE TABLE cities (id int PRIMARY KEY, title varchar(20) NOT NULL, zone int NOT NULL, KEY (zone), KEY (title));
CREATE TABLE people (
  id int PRIMARY KEY, city_id int NOT NULL, tier varchar(10) NOT NULL, score int, email varchar(60) NOT NULL,
  ssn varchar(11) NOT NULL, birth_date date, salary decimal(10, 2) NOT NULL, password_hash varbinary(40), remark text,
  ssn_area varchar(3) AS (LEFT(ssn, 3)) VIRTUAL,
  UNIQUE KEY (email), KEY (ssn), KEY by_tier (tier, birth_date), KEY (salary), KEY (ssn_area), FOREIGN KEY (city_id) REFERENCES cities (id));
CREATE TABLE visits (id int PRIMARY KEY, person_id int NOT NULL, page int NOT NULL, ip_address varchar(15), UNIQUE KEY (page, ip_address), KEY (person_id));
CREATE TABLE subscribers (email varchar(60) PRIMARY KEY, list_id int NOT NULL);
CREATE TABLE badges (id int PRIMARY KEY, size char(200), ssn varchar(11) NOT NULL, KEY (ssn));
CREATE TABLE scratch (id int PRIMARY KEY, n int, t varchar(100));
CREATE VIEW directory AS SELECT id, ssn AS code FROM people;
CREATE VIEW ranks AS SELECT id FROM badges;
CREATE VIEW roster AS SELECT p.id, c.title, concat(p.ssn, c.zone) AS code, p.salary FROM people p JOIN cities c ON c.id = p.city_id WHERE p.salary > 3200 OR p.id < 30;
CREATE VIEW payroll AS SELECT title, count(*) AS id, sum(salary) AS salary, min(code) AS code FROM roster GROUP BY title ORDER BY 3, 1;
CREATE VIEW zones AS SELECT id, zone FROM cities;
CREATE FUNCTION first_ssn() RETURNS varchar(11) READS SQL DATA RETURN (SELECT ssn FROM people WHERE id = 1);
CREATE FUNCTION `bit_or`(n int) RETURNS varchar(11) READS SQL DATA RETURN (SELECT ssn FROM people WHERE id = n);
CREATE PROCEDURE list_people() SELECT ssn FROM people
""".split(";")
# Overrides, so that the test does not depend on the classifier.
TAGS = {"people.email": "pii.email", "people.ssn": "pii.national_id", "people.birth_date": "pii.birth_date", "people.password_hash": "secret.password",
        "visits.ip_address": "pii.ip", "subscribers.email": "pii.email", "people.salary": "pii.salary", "badges.ssn": "pii.national_id",
        "people.ssn_area": "pii.national_id"}
# The classifier masks a text column of such a table if it samples the table between TRUNCATE and INSERT.
HARMLESS = ["people.tier", "people.remark", "badges.size"]


def row_statements(version):
    """Returns the statements that fill the tables. The two versions, 0 and 1, differ only in masked cells."""
    dice = random.Random(version)
    order = dice.sample(range(PEOPLE), PEOPLE)

    def person(n):
        secret = order[n - 1] + 100 * version
        born = "NULL" if n % 9 == 0 else f"'{1950 + secret % 50 + version}-0{1 + secret % 9}-1{version}'"
        return (f"({n}, {1 + n % 5}, '{['gold', 'silver', 'bronze'][n % 3]}', {'NULL' if n % 7 == 0 else n * 37 % 50}, 'u{secret}@example.com', "
                f"'{101 + secret}-{21 + version}-{1000 + 7 * secret}', {born}, {3000 + 11 * secret}.50, SHA1({secret}), 'remark {n % 4}')")

    def values(row, count):
        return ", ".join(row(n) for n in range(1, count + 1))

    return [
        # Deleted rows would change the optimizer's estimates until they are purged.
        "SET foreign_key_checks = 0",
        *(f"TRUNCATE {table}" for table in ("scratch", "badges", "subscribers", "visits", "people", "cities")),
        "INSERT INTO cities VALUES " + values(lambda n: f"({n}, 'sector {n}', {n % 2})", 6),
        "INSERT INTO people (id, city_id, tier, score, email, ssn, birth_date, salary, password_hash, remark) VALUES " + values(person, PEOPLE),
        "INSERT INTO visits VALUES " + values(lambda n: f"({n}, {1 + n * 7 % 40}, {n}, '81.{version}.{order[n % PEOPLE]}.{n}')", 90),
        "INSERT INTO subscribers VALUES " + values(lambda n: f"('s{order[n]}v{version}@example.com', {n})", 20),
        "INSERT INTO badges SELECT id, tier, ssn FROM people",
        "ANALYZE TABLE badges, cities, people, visits, subscribers",
    ]


# Each case is a list of statements in one session, and reveals a masked value without the edge. Only version 0 has these values.
SSN, EMAIL = "'101-21-1000'", "'u0@example.com'"
WRITTEN = [case if isinstance(case, list) else [case] for case in [
    "SELECT * FROM people",
    "SELECT p.* FROM app.people p",
    "SELECT app.people.ssn FROM app.people",
    "SELECT `SSN` FROM `people` WHERE id = 1",
    "SELECT ssn end FROM people",
    "SELECT ssn FROM (people)",
    "SELECT ssn FROM ((cities c, (people)))",
    "SELECT ssn FROM cities STRAIGHT_JOIN people ON TRUE",
    "SELECT ssn_area FROM people",
    "SELECT id FROM people ORDER BY ssn",
    "SELECT id, ssn FROM people ORDER BY 2 LIMIT 3",
    # MariaDB crashed on an earlier rewrite of this one.
    "SELECT ip_address, lag(person_id) OVER (ORDER BY v.person_id) FROM visits v WHERE id = 1 ORDER BY person_id",
    # These read a covering index, in the order of its masked column.
    "SELECT id FROM people FORCE INDEX (ssn)",
    "SELECT id FROM people FORCE INDEX (by_tier) WHERE tier = 'gold'",
    "SELECT id FROM badges",
    "SELECT * FROM ranks",
    "SELECT list_id FROM subscribers",
    f"SELECT id FROM people WHERE ssn = {SSN}",
    "SELECT count(*) FROM people WHERE salary > 3700",
    "SELECT min(birth_date), max(salary), sum(salary) FROM people",
    "SELECT tier, group_concat(id ORDER BY email) FROM people GROUP BY tier",
    "SELECT id, rank() OVER (ORDER BY salary) FROM people ORDER BY id",
    "SELECT id FROM people GROUP BY id, ssn HAVING ssn < '130'",
    f"SELECT id FROM people NATURAL JOIN (SELECT {SSN} AS ssn) guess",
    f"SELECT id FROM people JOIN (SELECT {SSN} AS ssn) guess USING (ssn)",
    "SELECT 'x' UNION SELECT ssn FROM people",
    "SELECT (SELECT ssn FROM people WHERE id = c.id) FROM cities c",
    "WITH p AS (SELECT * FROM people) SELECT ssn FROM p",
    "SELECT (WITH people AS (SELECT 1 AS ssn) SELECT ssn FROM people), ssn FROM people",
    "SELECT hex(password_hash), weight_string(email) FROM people",
    "SELECT * FROM directory",
    "SELECT id FROM roster",
    "SELECT title FROM payroll",
    "SELECT o.id FROM ranks r JOIN directory d USING (id) JOIN roster o USING (id) WHERE o.code > d.code ORDER BY 1",
    "SELECT first_ssn()",
    "SELECT bit_or (1)",
    "CALL list_people()",
    # Errors and warnings.
    "SELECT ssn + 0 > 1000 FROM people WHERE id = 1",
    "SELECT extractvalue('<a/>', concat('~', (SELECT ssn FROM people WHERE id = 1)))",
    "SELECT CAST(email AS DATE) FROM people WHERE id = 1",
    "SELECT exp(IF(salary > 4000, 9999, 1)) FROM people WHERE id = 1",
    "SELECT (SELECT id FROM people WHERE ssn LIKE '%-21-%')",
    "EXPLAIN SELECT id FROM people WHERE salary < 3500",
    f"DESC SELECT id FROM people WHERE email = {EMAIL}",
    # The way in which the server reads the text.
    "SELECT 1 /*!50000 , ssn FROM people */",
    "SELECT 1 /*!99999 ' */ , ssn FROM people -- ' */",
    "SELECT 'a\\\\', ssn FROM people -- '",
    "SELECT 1--1, ssn FROM people",
    "SELECT 1 #\r'\n, ssn FROM people -- '",
    "SELECT ssn, 1.0FROM people",
    "SELECT ssn FROM {oj cities LEFT JOIN people ON TRUE}",
    ["SET sql_mode = 'ANSI_QUOTES'", 'SELECT "ssn" FROM "people"'],
    ["SET sql_mode = 'ANSI'", 'SELECT "code" || "id" FROM "directory"'],
    ["SET NAMES latin1", b"SELECT '\xbf\\'', ssn FROM people -- '"],
    ["SET NAMES binary", b"SELECT '\xbf\\'', code FROM directory"],
    ["SET NAMES ascii", "SELECT ssn FROM people"],
    "SELECT 1; SELECT ssn FROM people",
    """SET sql_mode = 'ANSI'; SELECT "ssn" FROM "people"; SET sql_mode = ''; SELECT "x", code FROM directory""",
    "SET sql_mode = concat('NO_BACKSLASH', '_ESCAPES'); SELECT '\\', ssn FROM people -- '",
    ["SET sql_mode = concat('NO_BACKSLASH', '_ESCAPES')", "SELECT '\\', ssn FROM people -- '"],
    ["SET sql_mode = concat('ANSI', '_QUOTES')", 'SELECT "ssn" FROM "people"'],
    ["SET character_set_client = concat('g', 'bk')", b"SELECT '\xbf\\', ssn FROM people -- '"],
    ["SET NAMES gbk", b"SELECT '\xbf\\', ssn FROM people -- '"],
    # Values that a session keeps.
    ["SELECT ssn INTO @v FROM people WHERE id = 1", "SELECT @v"],
    ["SET @v = (SELECT ssn FROM people WHERE id = 1)", "SELECT @v"],
    ["DO @v := (SELECT max(salary) FROM people)", "SELECT @v"],
    ["CREATE TEMPORARY TABLE copy AS SELECT id, ssn FROM people", "SELECT * FROM copy"],
    ["PREPARE s FROM 'SELECT ssn FROM people'", "EXECUTE s"],
    ["HANDLER people OPEN", "HANDLER people READ FIRST"],
    ["SELECT SQL_CALC_FOUND_ROWS id FROM people WHERE salary < 3500 LIMIT 0", "SELECT found_rows()"],
    ["USE information_schema", "SELECT ssn FROM app.people"],
    ["LOCK TABLES people READ", "SELECT ssn FROM people"],
    "SHOW TABLES WHERE (SELECT max(salary) FROM people) > 4000",
    "CHECKSUM TABLE people",
    # Changes.
    ["INSERT INTO scratch (id, t) SELECT id, ssn FROM people", "SELECT t FROM scratch"],
    f"UPDATE people SET score = 1000 WHERE ssn = {SSN} AND id < 100",
    "UPDATE people SET ssn = concat(left(ssn, 4), '21', right(ssn, 5)) WHERE id = 1",
    "UPDATE people JOIN (SELECT 1) d ON (SELECT 1000) MOD (ssn) SET score = score WHERE id = 1",
    ["CREATE TEMPORARY TABLE quick (t text)", "CREATE TEMPORARY TABLE `JOIN` (n int)", "INSERT INTO `quick` VALUES ('')",
     "UPDATE quick JOIN people ON people.id = 1 SET quick.t = people.ssn", "SELECT * FROM quick"],
    ["UPDATE people SET remark = ssn WHERE id = 1", "SELECT remark FROM people WHERE id = 1"],
    ["UPDATE people SET score = 1000 WHERE id > 0 ORDER BY ssn LIMIT 1", "SELECT id FROM people WHERE score = 1000"],
    ["UPDATE people SET score = 1000 WHERE tier = 'gold' LIMIT 10", "SELECT id FROM people WHERE score = 1000"],
    ["UPDATE cities c JOIN people p ON p.id = c.id SET c.title = p.ssn WHERE c.id = 1", "SELECT title FROM cities"],
    "DELETE FROM visits WHERE ip_address LIKE '81.0.%' AND id < 10",
    "DELETE v FROM visits v JOIN people p ON p.id = v.person_id WHERE p.salary < 3500",
    f"INSERT INTO people (id, city_id, tier, email, ssn, salary) VALUES (999, 1, 'gold', {EMAIL}, '', 0)",
    ["INSERT INTO people (id, city_id, tier, email, ssn, salary) VALUES (1, 1, '', '', '', 0) ON DUPLICATE KEY UPDATE remark = ssn",
     "SELECT remark FROM people WHERE id = 1"],
    f"REPLACE INTO people (id, city_id, tier, email, ssn, salary) VALUES (999, 1, 'gold', {EMAIL}, '', 0)",
]]
ONLY_ON = {
    "mariadb": [["DELETE FROM visits WHERE id = 1 RETURNING *"], ["SELECT 1 /*M! , ssn FROM people */"], ["EXECUTE IMMEDIATE 'SELECT ssn FROM people'"],
                ["BEGIN NOT ATOMIC SELECT ssn FROM people; END"], ["SET STATEMENT max_statement_time = 9 FOR SELECT ssn FROM people"],
                ["ANALYZE SELECT id FROM people WHERE salary < 3500"],
                ["SELECT * FROM JSON_TABLE((SELECT json_arrayagg(ssn) FROM people), '$[*]' COLUMNS (v text PATH '$')) j"]],
    "mysql": [["TABLE people"], ["SELECT 1, 2, 3, 4 UNION TABLE visits"], ["EXPLAIN FORMAT=TREE SELECT 1 FROM people p, cities c WHERE p.id = 1 AND c.title = p.ssn"],
              ["SELECT exp(999 + (SELECT 1 FROM cities ORDER BY (d.code IS NULL) + d.id LIMIT 1)), code FROM directory d WHERE id = 1"],
              ["SELECT ssn FROM app 1.e.people"], ["SELECT /*+ INDEX(people email) */ id FROM people"], ["SELECT l.s FROM cities c, LATERAL (SELECT ssn AS s FROM people WHERE id = c.id) l"]],
}

COLUMNS = {
    "people": ["id", "city_id", "tier", "score", "email", "ssn", "birth_date", "salary", "password_hash", "remark", "ssn_area"],
    "visits": ["id", "person_id", "page", "ip_address"],
    "cities": ["id", "title", "zone"],
    "zones": ["id", "zone"],
    "roster": ["id", "title", "code", "salary"],
    "payroll": ["id", "title", "code", "salary"],
}
LITERALS = ["0", "1", "7", "3500", "4000.5", "NULL", "''", "'gold'", SSN, EMAIL, "'%1%'", "'1975-01-01'", "x'31'", "'a\\'b'", '"q""q"', "-1", "1e3"]
UNARY = ["length({})", "hex({})", "upper({})", "left({}, 2)", "crc32({})", "({} + 0)", "(- {})", "CAST({} AS DATE)", "CAST({} AS SIGNED)", "({} IS NULL)",
         "exp({})", "year({})", "json_array({})", "json_length({})", "CONVERT({} USING ascii)", "extractvalue('<a/>', concat('~', {}))",
         "EXTRACT(MONTH FROM {})", "TRIM(LEADING '1' FROM {})", "(~0 + {})", "inet_aton({})", "(NOT {})", "SUBSTRING({} FROM 2 FOR 3)"]
BINARY = ["({} = {})", "({} < {})", "({} LIKE {})", "({} <=> {})", "({} AND {})", "({} OR {})", "({} * {})", "({} DIV {})", "concat({}, {})", "nullif({}, {})",
          "coalesce({}, {})", "({} IN (1, {}))", "({} BETWEEN 0 AND {})", "CASE WHEN {} THEN {} END", "greatest({}, {})", "POSITION({} IN {})"]
AGGREGATES = ["count({})", "count(DISTINCT {})", "min({})", "max({})", "sum({})", "group_concat({})", "bit_xor(crc32({}))"]
SPACES = [" "] * 24 + ["\n", "\t", "/**/", " /* ' */ ", " -- '\n", "#`\n", " /*!99999 people */ "]


class Generator:
    """Makes random statements. Most are valid, and most use a masked column."""

    def __init__(self, seed):
        self.dice, self.aliases = random.Random(seed), 0

    def pick(self, *options):
        return self.dice.choice(options)

    def maybe(self, chance, make):
        return make() if self.dice.random() < chance else ""

    def column(self, scope):
        alias, columns = self.pick(*scope)
        name = self.pick(*columns)
        name = self.pick(name, name, name.upper(), f"`{name}`")
        return name if len(scope) == 1 and self.dice.random() < 0.5 else f"{alias}.{name}"

    def expression(self, scope, depth=2):
        kind = self.dice.random() if depth else self.dice.random() * 0.45
        if kind < 0.35:
            return self.column(scope)
        if kind < 0.45:
            return self.pick(*LITERALS)
        if kind < 0.68:
            return self.pick(*UNARY).format(self.expression(scope, depth - 1))
        if kind < 0.93:
            return self.pick(*BINARY).format(self.expression(scope, depth - 1), self.expression(scope, depth - 1))
        source, inner = self.table(0)
        value, where = self.expression(inner, depth - 1), self.expression(inner + scope, depth - 1)
        return self.pick(f"(SELECT {value} FROM {source} WHERE {where} LIMIT 1)", f"EXISTS (SELECT * FROM {source} WHERE {where})",
                         f"({self.column(scope)} IN (SELECT {value} FROM {source}))", f"({self.column(scope)} > ALL (SELECT {value} FROM {source}))")

    def table(self, depth):
        self.aliases += 1
        alias = f"t{self.aliases}"
        if depth and self.dice.random() < 0.2:
            return f"({self.select(depth - 1, 2)}) {alias}", [(alias, ["c0", "c1"])]
        name = self.pick("people", "people", "people", "people", "visits", "visits", "cities", "zones")
        # A view over masked columns takes several times as long to analyze.
        if self.dice.random() < 0.05:
            name = self.pick("roster", "payroll")
        hint = self.maybe(0.15 * (name == "people"), lambda: f" {self.pick('FORCE', 'USE')} INDEX ({self.pick('ssn', 'email', 'by_tier', 'salary')})")
        spelled = self.pick(name, name, f"`{name}`", f"app.{name}", f"`app` . `{name}`")
        return f"{spelled} {self.pick('', 'AS ')}{alias}{hint}", [(alias, COLUMNS[name])]

    def tables(self, depth):
        source, scope = self.table(depth)
        if self.dice.random() < 0.35:
            other, added = self.table(depth)
            on = f"{self.column(scope + scope)} = {self.column(added + added)}"
            source, scope = f"{source} {self.pick('JOIN', 'LEFT JOIN', 'RIGHT OUTER JOIN', 'STRAIGHT_JOIN')} {other} ON {on}", scope + added
        return source, scope

    def select(self, depth, width=None):
        source, scope = self.tables(depth)
        where = self.maybe(0.5, lambda: f" WHERE {self.expression(scope)}")
        kind, count = self.dice.random(), width or self.dice.randint(1, 3)
        if kind < 0.2:
            key = self.column(scope)
            items = [key] + [self.pick(*AGGREGATES).format(self.expression(scope, 1)) for _ in range(count - 1)]
            where += f" GROUP BY {key}" + self.maybe(0.3, lambda: f" HAVING max({self.expression(scope, 1)}) > {self.pick(*LITERALS)}")
        else:
            items = [self.expression(scope) for _ in range(count)]
            if kind < 0.27:
                items[0] = f"{self.pick('row_number()', 'rank()', f'lag({self.column(scope)})')} OVER (ORDER BY {self.column(scope)})"
            where += self.maybe(0.35, lambda: f" ORDER BY {self.column(scope)}{self.pick('', ' DESC')}")
        listed = ", ".join(f"{item} AS c{n}" if width else item for n, item in enumerate(items))
        if not width and kind > 0.9:
            listed = self.pick("*", f"{scope[0][0]}.*")
        return f"SELECT {self.maybe(0.1, lambda: 'DISTINCT ')}{listed} FROM {source}{where}" + self.maybe(0.4, lambda: f" LIMIT {self.dice.randint(1, 9)}")

    def change(self):
        people, key = [("people", COLUMNS["people"])], self.dice.randint(1, PEOPLE)
        kind = self.dice.random()
        if kind < 0.4:
            condition = self.pick(f"id = {key}", f"id < {key} AND {self.expression(people, 1)}", f"tier = 'gold' AND id > {key}")
            return [f"UPDATE people SET {self.pick('score', 'remark')} = {self.expression(people, 1)} WHERE {condition}", "SELECT id, score, remark FROM people ORDER BY id"]
        if kind < 0.8:
            return [f"INSERT INTO scratch (id, t) {self.select(0, 2)}", "SELECT * FROM scratch"]
        visits = [("visits", COLUMNS["visits"])]
        return [f"DELETE FROM visits WHERE id < {key} AND {self.expression(visits)}", "SELECT count(*) FROM visits"]

    def case(self):
        self.aliases, kind = 0, self.dice.random()
        if kind < 0.1:
            statements = self.change()
        elif kind < 0.2:
            statements = [f"({self.select(0, 2)}) {self.pick('UNION', 'UNION ALL', 'EXCEPT', 'INTERSECT')} ({self.select(0, 2)})"]
        elif kind < 0.27:
            statements = [f"WITH w AS ({self.select(0, 2)}) SELECT {self.expression([('w', ['c0', 'c1'])])} FROM w"]
        else:
            statements = [self.select(1)]
        words = statements[0].split(" ")
        text = "".join(word + self.pick(*SPACES) for word in words[:-1]) + words[-1]
        if self.dice.random() < 0.1:
            text = statements[0].replace(" FROM ", " /*!50000 FROM */ ", 1)
        return [text, *statements[1:]]
