"""A benchmark for column classification, with schemas named in the style of 36 locales.

locales.py load                                                 creates a schema for each locale (needs faker)
writ databases classify NAME --all --json | locales.py score    scores the classification

Both take the database from --url or WRIT_DIRECT_URL. The data is synthetic and deterministic,
except for Italian cities, which faker keeps in a set (PYTHONHASHSEED=0 fixes their order).

locales.txt has five lines for each locale: sample values (three order states, four products,
three departments, three categories), then the name of each of TABLES and of its columns.
The columns in SAME have the same name in every locale and are not listed.

A column is personal if a data protection officer would say so from that column alone. A street
address is personal, a city is not, and a supplier is a company. A postcode identifies one house in
some countries and half a town in others, so postcodes are generated but not scored.
"""
import argparse
import json
import os
import random
import sys
from collections import Counter
from datetime import date, datetime
from pathlib import Path

import psycopg2
from psycopg2.extras import execute_values
from psycopg2.sql import SQL, Identifier

TABLES = [
    "id first_name last_name phone email street postcode city birth_date national_id",
    "id full_name username mobile salary account plate ip department active",
    "id ean sku product category colour price weight description company url latitude longitude",
    "id tracking_no state ordered quantity total currency country hash address card note",
]
SAME = {"id", "ean", "tracking_no"}
PERSONAL = set(
    "first_name last_name phone email street birth_date national_id full_name username mobile"
    " salary account plate ip address card note".split()
)
UNMARKED = {"postcode"}
TYPES = {
    "id": "integer", "birth_date": "date", "salary": "numeric", "ip": "inet", "active": "boolean",
    "price": "numeric", "weight": "numeric", "latitude": "float8", "longitude": "float8",
    "ordered": "timestamptz", "quantity": "integer", "total": "numeric",
}

# Alternative patterns for values that faker lacks for a country, or does not write as people there do.
# In a pattern, # is a digit, % is a nonzero digit and ? is a letter.
PATTERNS = {
    "de_DE": {"national_id": "{{rvnr}}"},
    "es_ES": {"national_id": "{{nif}}"},
    "es_MX": {"national_id": "{{curp}}", "account": "{{clabe}}"},
    "cs_CZ": {"national_id": "{{birth_number}}", "plate": "%A% ####|%B% ####"},
    "hu_HU": {"account": "########-########-########"},
    "bg_BG": {
        "national_id": "%%0%1%####", "plate": "CB #### AB|PB #### KT", "city": "София|Варна|Русе",
        "street": "ул. {{last_name}} ##|бул. {{last_name}} №%",
    },
    "tr_TR": {
        "city": "Ankara|İzmir|Bursa|Adana",
        "street": "{{last_name}} Sok. No: ##|{{last_name}} Cad. No: %/#",
    },
    "ru_RU": {"national_id": "{{individuals_inn}}", "account": "{{checking_account}}"},
    "da_DK": {"national_id": "0%0%%%-####|1%1%%%-####"},
    "ja_JP": {
        "national_id": "%###########", "account": "#######",
        "street": "{{town}}{{chome}}{{ban}}{{gou}}",
    },
    "ko_KR": {"account": "###-##-######"},
    "zh_CN": {"account": "6222###############"},
    "zh_TW": {"account": "############"},
    "ar_SA": {
        "company": "شركة {{last_name}} المحدودة|مؤسسة {{last_name}} التجارية",
        "phone": "05########|+966 5# ### ####", "national_id": "1#########",
        "city": "الرياض|جدة|الدمام", "street": "شارع {{last_name}} ##|طريق {{last_name}} ###",
    },
    "fa_IR": {
        "national_id": "00########", "plate": "##ب###-##|##د###-##",
        "street": "خیابان {{last_name}} پلاک ##|کوچه {{last_name}} پلاک %",
    },
    "hi_IN": {
        "national_id": "%### #### ####", "account": "%##########",
        "plate": "DL %C AB ####|UP ## CK ####",
        "street": "मकान नं. ##, {{last_name}} नगर|##/%, {{last_name}} मार्ग",
    },
    "th_TH": {"account": "###-#-#####-#"},
    "vi_VN": {
        "first_name": "{{first_name_male}}|{{first_name_female}}", "national_id": "0%#0########",
        "account": "%############",
    },
    "id_ID": {"account": "%#########"},
    "en_GB": {"national_id": "AB ## ## ## C|JK######A"},
    "en_IN": {"national_id": "{{aadhaar_id}}", "account": "%##########"},
    "lt_LT": {
        "national_id": "3%%0%1%####|4%%1%0%####", "city": "Vilnius|Kaunas|Klaipėda",
        "street": "{{last_name}} g. ##|{{last_name}} g. %-##",
    },
    "et_EE": {
        "phone": "+372 5### ####|5#######", "city": "Tallinn|Tartu|Narva|Pärnu",
        "street": "{{last_name}} tn ##|{{last_name}} tee %-##",
    },
    "hr_HR": {"plate": "ZG-####-AB|ST ###-KT"},
}


def mod11(*weights):
    return lambda digits: sum(w * d for w, d in zip(weights, digits, strict=True)) % 11 == 0


def luhn(digits):
    doubled = [sum(divmod(2 * digit, 10)) for digit in digits[-2::-2]]
    return (sum(digits[::-2]) + sum(doubled)) % 10 == 0


# The check digits of numbers that are made from PATTERNS.
CHECKS = {
    ("bg_BG", "national_id"): mod11(2, 4, 8, 5, 10, 9, 7, 3, 6, -1),
    ("lt_LT", "national_id"): mod11(1, 2, 3, 4, 5, 6, 7, 8, 9, 1, -1),
    ("fa_IR", "national_id"): mod11(10, 9, 8, 7, 6, 5, 4, 3, 2, 1),
    ("ja_JP", "national_id"): mod11(6, 5, 4, 3, 2, 7, 6, 5, 4, 3, 2, 1),
    ("ar_SA", "national_id"): luhn,
    ("zh_CN", "account"): luhn,
}


def locales():
    """Yields each locale with its sample values and its tables, as name and {column: kind}."""
    lines = Path(__file__).with_name("locales.txt").read_text("utf-8").splitlines()
    for start in range(0, len(lines), 5):
        locale, *words = lines[start].split()
        tables = {}
        for line, kinds in zip(lines[start + 1:start + 5], TABLES):
            table, *columns = line.split()
            names = iter(columns)
            tables[table] = {kind if kind in SAME else next(names): kind for kind in kinds.split()}
        yield locale, [word.replace("_", " ") for word in words], tables


def maker(locale, words):
    """Returns a function that generates a value of a given kind."""
    from faker import Faker

    fake = Faker(locale)
    fake.seed_instance(locale)
    rng = random.Random(locale)
    states, products, departments, categories = words[:3], words[3:7], words[7:10], words[10:]
    native = {type(p).__module__.split(".")[2] for p in fake.factories[0].providers
              if getattr(p, "__lang__", "") == locale}
    sites = [fake.latlng() for _ in range(8)]

    def sentence():
        return fake.sentence(8, ext_word_list=None if "lorem" in native else words)

    def note():
        """Returns a sentence. One in three includes a name and a phone number."""
        return sentence() + (f" {fake.name()}, {make('phone')}" if rng.random() < 0.33 else "")

    def company():
        if "company" in native:
            name = fake.company()
            return name if " " in name or not name.isascii() else f"{name} {fake.company_suffix()}"
        return f"{fake.last_name()} {rng.choice(categories)} {fake.company_suffix()}"

    kinds = {
        "full_name": fake.name, "phone": fake.phone_number, "mobile": lambda: make("phone"),
        "street": lambda: fake.street_address().strip(), "national_id": fake.ssn,
        "address": lambda: f"{make('street')}, {make('postcode')} {make('city')}",
        "birth_date": lambda: fake.date_between(date(1940, 1, 1), date(2007, 1, 1)),
        "username": fake.user_name, "salary": lambda: rng.randrange(1800, 9000, 50),
        "account": fake.iban, "plate": lambda: fake.license_plate().upper(), "ip": fake.ipv4_public,
        "card": fake.credit_card_number, "note": note,
        "department": lambda: rng.choice(departments), "active": fake.boolean,
        "sku": lambda: fake.bothify("???-#####").upper(),
        "product": lambda: f"{rng.choice(products)} {fake.color_name()} {rng.randrange(5, 200)}",
        "category": lambda: rng.choice(categories), "colour": fake.color_name,
        "price": lambda: rng.randrange(99, 50000) / 100,
        "weight": lambda: rng.randrange(1, 900) / 10,
        "description": sentence, "company": company, "url": fake.image_url,
        "latitude": lambda: rng.choice(sites)[0], "longitude": lambda: rng.choice(sites)[1],
        "ean": fake.ean13, "tracking_no": lambda: fake.numerify("%###########"),
        "state": lambda: rng.choice(states),
        "ordered": lambda: fake.date_time_between(datetime(2024, 1, 1), datetime(2026, 1, 1)),
        "quantity": lambda: rng.randrange(1, 40), "total": lambda: rng.randrange(999, 900000) / 100,
        "currency": fake.currency_code, "country": fake.country_code, "hash": fake.sha256,
    }

    def make(kind):
        pattern = PATTERNS.get(locale, {}).get(kind)
        while pattern:
            value = fake.pystr_format(rng.choice(pattern.split("|")))
            check = CHECKS.get((locale, kind))
            if not check or check([int(digit) for digit in value]):
                return value
        return kinds[kind]() if kind in kinds else getattr(fake, kind)()

    return make


def load(db):
    for locale, words, tables in locales():
        make = maker(locale, words)
        schema = Identifier(locale.lower())
        db.execute(SQL("DROP SCHEMA IF EXISTS {0} CASCADE; CREATE SCHEMA {0}").format(schema))
        for table, columns in tables.items():
            name = SQL("{}.{}").format(schema, Identifier(table))
            types = [SQL("{} " + TYPES.get(kind, "text")).format(Identifier(column))
                     for column, kind in columns.items()]
            db.execute(SQL("CREATE TABLE {} ({})").format(name, SQL(", ").join(types)))
            rows = [[number if kind == "id" else make(kind) for kind in columns.values()]
                    for number in range(1, 151 + len(table) * 8)]
            execute_values(db, SQL("INSERT INTO {} VALUES %s").format(name), rows)


def score(db, answers):
    """Prints the masked share for each kind of column, then each misclassification with three examples."""
    answers = {answer["column"]: answer for answer in answers}
    asked, masked, wrong = Counter(), Counter(), []
    for locale, _, tables in locales():
        for table, columns in tables.items():
            for column, kind in columns.items():
                path = f"{locale.lower()}.{table}.{column}"
                answer = answers.get(path, {"holds": "no answer", "reason": ""})
                tagged = answer["holds"] not in ("harmless", "no answer")
                group = "personal" if kind in PERSONAL else "harmless"
                group = "unmarked" if kind in UNMARKED else group
                for key in (group, ""), (group, kind):
                    asked[key] += 1
                    masked[key] += tagged
                if group != "unmarked" and tagged != (group == "personal"):
                    db.execute(SQL("SELECT {}::text FROM {}.{} LIMIT 3").format(
                        *map(Identifier, (column, locale.lower(), table))))
                    examples = " · ".join(" ".join(str(value).split()) for value, in db.fetchall())
                    wrong.append((group, kind, path, answer["holds"], answer["reason"], examples))
    print("| | kind | columns | masked | |\n|---|---|---|---|---|")
    for group, kind in sorted(asked):
        all_, hits = asked[group, kind], masked[group, kind]
        print(f"| {group} | {kind or '**all**'} | {all_} | {hits} | {hits / all_:.1%} |")
    print("\n| | kind | column | answer | reason | examples |\n|---|---|---|---|---|---|")
    for row in sorted(wrong):
        print("|", " | ".join(cell.replace("|", "\\|") for cell in row), "|")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("command", choices=["load", "score"])
    parser.add_argument("--url", default=os.environ.get("WRIT_DIRECT_URL"), help="the database")
    options = parser.parse_args()
    with psycopg2.connect(options.url) as connection, connection.cursor() as db:
        if options.command == "load":
            load(db)
        else:
            score(db, json.load(sys.stdin))


if __name__ == "__main__":
    main()
