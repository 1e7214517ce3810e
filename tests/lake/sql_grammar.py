"""Generates queries from grammars. Each query has one correct answer, whatever the order in which rows are read."""
import collections
import random

# The values of a key by its type. Those of one family can be compared; 23:00 in UTC is midnight in Berlin.
FAMILIES = [
    {"int2": "1 2 3", "int4": "1 3 4", "int8": "1 2 5", "numeric": "1.0 0.1 3.0", "real": "1 0.1 2", "float8": "0.1 1 4"},
    {"date": "2026-01-02 2026-01-03 2026-01-04", "timestamp": "2026-01-02 2026-01-01T23:00 2026-01-04", "timestamptz": "2026-01-01T23:00Z 2026-01-03T00:00Z 2026-01-03T23:00Z"},
    {"text": "a b c", "varchar": "a c d"},
]
# `tables`: the columns of each by its name. `columns`: those of `*`.
Tree = collections.namedtuple("Tree", "sql tables columns")


class Names(random.Random):
    """Joins of all kinds over keys of several types, with each way to name a column in each clause."""

    def table(self, family, name):
        kind = self.choice(list(family))
        columns = self.sample(["x", f"v{name}"] + ["y"] * (self.random() < 0.4), k=2)
        columns += [] if "x" in columns else ["x"]
        keys = [f"'{it}'" for it in family[kind].split()] + ["NULL"]
        value = lambda column, key: f"{key}::{kind}" if column == "x" else str(self.randint(1, 2))
        rows = ", ".join(f"({', '.join(value(column, key) for column in columns)})" for key in self.sample(keys, k=3))
        return Tree(f"(VALUES {rows}) {name}({', '.join(columns)})", {name: columns}, columns)

    def tree(self, family, names):
        if len(names) == 1:
            return self.table(family, names)
        cut = self.randrange(1, len(names))
        left, right = self.tree(family, names[:cut]), self.tree(family, names[cut:])
        kind, how = self.choice(["", "LEFT ", "RIGHT ", "FULL "]), self.random()
        merged = [it for it in left.columns if it in right.columns] if how < 0.25 else ["x"] if how < 0.9 else []
        condition = "" if how < 0.25 else " USING (x)" if merged else f" ON {self.choice(list(left.tables))}.x = {self.choice(list(right.tables))}.x"
        sql = f"({left.sql} {'NATURAL ' * (how < 0.25)}{kind}JOIN {right.sql}{condition})"
        columns = merged + [it for it in left.columns + right.columns if it not in merged]
        return Tree(f"{sql} {names[0]}", {names[0]: columns}, columns) if self.random() < 0.1 else Tree(sql, left.tables | right.tables, columns)

    def query(self):
        family = self.choice(FAMILIES)
        tree = self.tree(family, "abcd"[:self.randint(2, 4)])
        table = lambda: self.choice(list(tree.tables))
        key = lambda: self.choice(["x", f"{table()}.x"])
        # It may hide a table around it, and always hides `x`.
        inner = lambda: self.table(family, self.choice("aee")).sql
        item = lambda: self.choice([key(), key(), "*", f"{table()}.*", f"pg_typeof({key()})::text IN ('integer', 'date', 'real')", self.choice(tree.columns),
                                    f"(SELECT {key()} FROM (SELECT 1) a)", f"(SELECT count(*) FROM {inner()} WHERE x <= {key()})"])
        where = self.choice(["", "", f" WHERE {key()} IS NULL", f" WHERE {key()} >= {key()}", f" WHERE EXISTS (SELECT FROM {inner()} WHERE x = {key()})"])
        rows, items, by = f"FROM {tree.sql}{where}", ", ".join(item() for _ in range(self.randint(1, 3))), key()
        return self.choice([
            f"SELECT {items} {rows}", f"SELECT DISTINCT {items} {rows}", f"SELECT * FROM (SELECT {items} {rows}) t",
            f"SELECT {by}, count({key()}) {rows} GROUP BY {by} ORDER BY {by}", f"SELECT DISTINCT ON ({by}) {by} {rows} ORDER BY {by} DESC, {key()}",
            f"WITH t AS (SELECT {by} IS NULL AS x, rank() OVER (ORDER BY {by}) {rows} ORDER BY x IS NULL, 1, 2 LIMIT 3) SELECT * FROM t",
            f"SELECT {items} FROM {tree.sql}, LATERAL (SELECT {by} AS l) e{where}"])


class Plans(random.Random):
    """Joins, subqueries, groups, windows and sets in each other: what an optimizer moves about. All tables have two small numbers or NULL, `p` and `q`."""
    tables = 0

    def one(self, *ways):
        return self.choice(ways)()

    def value(self, columns, depth=0):
        column = lambda: self.choice(columns)
        if depth and self.random() < 0.3:
            return self.subquery(columns, depth - 1, self.aggregate)
        return self.choice([column()] * 6 + [f"coalesce({column()}, 1)", f"{column()} + {column()}", f"nullif({column()}, 1)", "1::int8",
                                             f"CASE WHEN {column()} IS NULL THEN 2 ELSE {column()} END"])

    def aggregate(self, columns):
        column = self.choice(columns)
        return self.choice(["count(*)", f"count({column})", f"min({column})", f"max({column})", f"count(DISTINCT {column})", f"count(*) FILTER (WHERE {column} > 1)"])

    def condition(self, own, around, depth=0):
        left, right, operator = self.value(own), self.value(around or own), self.choice(["=", "=", "<", ">=", "<>"])
        rows, negated = lambda: self.subquery(own, depth - 1, self.value), self.choice(["", "NOT "])
        if self.random() < 0.25:
            return f"{negated}({self.condition(own, around, depth)} {self.choice(['AND', 'OR'])} {self.condition(own, around)})"
        if depth and self.random() < 0.6:
            return self.choice([f"{negated}EXISTS", f"{left} {negated}IN", f"{left} {operator} {self.choice(['ANY', 'ALL'])}"]) + f" {rows()}"
        return self.choice([f"{left} {operator} {right}"] * 3 + [f"{left} IS {negated}DISTINCT FROM {right}", f"{left} IS {negated}NULL", f"{left} {operator} 1",
                                                                 f"{left} {self.choice(['=', '<=', '>='])} 1 AND 1 {operator} {left}",
                                                                 f"{left} {negated}IN (0, {self.choice(['2', 'NULL'])})"])

    def subquery(self, around, depth, item):
        sql, own = self.table(depth)
        return f"(SELECT {item(own)} FROM {sql} WHERE {self.condition(own, self.choice([around, around, own]), depth)})"

    def window(self, columns):
        order, column = self.choice(columns), self.choice(columns)
        call = self.choice(["rank() #", "count(*) #", f"count({column}) #", f"max({column}) #", f"min({column}) #", f"(array_agg({order}) #)[1]"])
        frame = self.choice(["", "", " RANGE BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING", " GROUPS 1 PRECEDING"]) * ("_agg" not in call)
        return call.replace("#", f"OVER ({self.choice(['', f'PARTITION BY {self.value(columns)} '])}ORDER BY {order}{self.direction()}{frame})")

    def direction(self):
        return self.choice(["", "", " DESC", " DESC", " NULLS FIRST", " DESC NULLS LAST"])

    def table(self, depth, sql=None):
        number = lambda: self.choice(["0", "1", "1", "2", "3", "NULL", "NULL"]) + "::int8"
        listed = lambda: f"(VALUES {', '.join(f'({number()}, {number()})' for _ in range(self.randint(1, 5)))})"
        stored = lambda: f'(SELECT "rows", seq % 3 FROM statements WHERE seq % 7 = {self.randrange(7)})'
        sql = sql or (f"({self.query(depth - 1)})" if depth and self.random() < 0.6 else self.one(listed, listed, stored))
        self.tables += 1
        return f"{sql} t{self.tables}(p, q)", [f"t{self.tables}.p", f"t{self.tables}.q"]

    def joined(self, depth):
        sql, columns = self.table(depth)
        for _ in range(self.choice([0, 0, 1, 1, 2])):
            kind = self.choice(["JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN", "JOIN LATERAL", "LEFT JOIN LATERAL"])
            item = self.choice([self.value, self.aggregate])
            right, own = self.table(depth, "LATERAL" in kind and self.subquery(columns, 0, lambda own: f"{item(own)}, {item(own)}"))
            key = f"{self.choice(own)} {'=' if 'FULL' in kind else self.choice(['=', '=', 'IS NOT DISTINCT FROM'])} {self.choice(columns)}"
            other = self.condition(own, columns)
            sql, columns = f"{sql} {kind} {right} ON {self.choice([key, f'{key} AND {other}', f'{key} AND {own[1]} = 1', key if 'FULL' in kind else other])}", columns + own
        return f"FROM {sql}" + f" WHERE {self.condition(columns, [], depth)}" * (self.random() < 0.5), columns

    def query(self, depth=1):
        rows, columns = self.joined(depth)
        key, other, value = self.choice(columns), self.choice(columns), lambda: self.value(columns, depth)
        plain = lambda: f"SELECT {value()}, {value()} {rows}"
        return self.one(
            plain, plain, plain, lambda: f"SELECT DISTINCT {value()}, {other} {rows}", lambda: f"{plain()} ORDER BY 1 DESC, 2 LIMIT 3 OFFSET {self.randrange(2)}",
            lambda: f"SELECT {key}, {self.aggregate(columns)} {rows} GROUP BY {self.choice([key, f'{key}, {other}', f'ROLLUP ({key})'])}",
            lambda: f"SELECT {self.aggregate(columns)}, {self.aggregate(columns)} {rows}",
            lambda: f"SELECT DISTINCT ON ({key}) {key}, {other} {rows} ORDER BY {key}, {other} DESC",
            lambda: f"SELECT {key}, {self.choice(['rank()', 'count(*)', f'max({other})'])} OVER (PARTITION BY {value()} ORDER BY {other}) {rows}",
            lambda: f"SELECT {self.window(columns)}, {self.window(columns)} {rows}",
            lambda: f"SELECT 2::int8, {other} {rows} UNION ALL SELECT 1::int8, p FROM {self.table(0)[0]}",
            lambda: f"SELECT {key}, ({self.condition(columns, [], depth)})::int::int8 {rows}",
            lambda: f"{plain()} {self.choice(['UNION', 'INTERSECT', 'EXCEPT'])} {self.choice(['', 'ALL '])}({self.query(0)})")


def cases(seed, count):
    names, plans = Names(seed), Plans(seed)
    order = lambda: ", ".join(key + plans.direction() for key in plans.sample("12", k=2)) + plans.choice(["", " LIMIT 2"])
    ways = names.query, plans.query, lambda: f"SELECT * FROM ({plans.query()}) t ORDER BY {order()}"
    return [f"SET TIME ZONE 'Europe/Berlin'; {ways[at % 3]()}" for at in range(count)]
