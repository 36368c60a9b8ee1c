"""The engine divides numerics and aggregates the quotients itself, with the digits, the scales and the errors of a heap table."""

import os
import random
import re
from decimal import Decimal

import psycopg
import pytest
from conftest import SCRATCH
from orders import Shop
from probe import is_one_engine_query

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

SEED = int(os.environ.get("SEED", "1"))
ROWS = 3000
# The type of each number, and its digits before and after the point. DuckDB stores these decimals in 16, 32, 64 and 128 bits.
NUMBERS = {
    "tiny": ("numeric(4,4)", 0, 4),
    "price": ("numeric(9,2)", 7, 2),
    "rate": ("numeric(18,9)", 9, 9),
    "wide": ("numeric(38,10)", 28, 10),
    "free": ("numeric", 12, 8),
    "n": ("integer", 9, 0),
    "big": ("bigint", 18, 0),
}
COLUMNS = "id integer, g integer, zero integer, at timestamptz, done timestamptz, " + ", ".join(f"{name} {ty}" for name, (ty, _, _) in NUMBERS.items())
DIVISORS = [f"nullif({name}::numeric, 0)" for name in NUMBERS] + ["1.19", "-0.007", "3.0", "4", "100"]
QUOTIENTS = [f"{name} / {divisor}" for name in NUMBERS for divisor in DIVISORS]
# Their values have at most 18 digits before the point.
MODEST = [
    "price / nullif(n, 0)",
    "free / nullif(price, 0)",
    "price / 3",
    "price / 1.19",
    "price / 8 / nullif(tiny, 0)",
    "coalesce(price, 0) / 7",
    "extract(epoch FROM done - at) / 3600",
    "CASE WHEN zero <> 0 THEN price / zero WHEN g > 3 THEN 1.50 END",
    "-abs(tiny / nullif(price, 0)) * 100 + 0.5 - rate / 7.0",
    "(price / 1.19) * (tiny / 0.7)",
    "coalesce(nullif(price / 1.5, 0), free)",
]


def number(rng, whole, scale):
    """Most values are next to a power of ten, where the scale of a quotient changes, or small, which gives ties."""
    digits = rng.randint(1, whole + scale)
    unit = 10 ** rng.randrange(digits)
    small = rng.choice([0, 1, 2, 4, 5, 8, 16, 25, 32, 64, 125]) * unit
    unscaled = rng.choice([rng.randrange(10**digits), rng.randrange(10**digits), unit, unit + 1, 10**digits - 1, small, small]) % 10 ** (whole + scale)
    value = Decimal(f"{rng.choice('++-')}{unscaled}e-{scale}")
    return None if rng.random() < 0.05 else f"{value:f}"


@pytest.fixture(scope="module")
def db():
    rng = random.Random(SEED)
    with Shop(SCRATCH / f"quotients-{os.getpid()}", jit="off") as bare, bare.connect(prepare_threshold=None) as db:
        db.execute(f"CREATE TABLE heap ({COLUMNS}); CREATE TABLE lake ({COLUMNS}) USING iceberg")
        with db.cursor().copy("COPY heap FROM STDIN") as copy:
            for row in range(ROWS):
                values = [number(rng, whole, rng.randint(0, scale) if ty == "numeric" else scale) for ty, whole, scale in NUMBERS.values()]
                copy.write_row([row, row % 7, row % 3, "2020-01-01", f"2020-01-{rng.randint(1, 9):02} 10:00:{rng.random() * 59:09.6f}", *values])
        db.execute("INSERT INTO heap (id, g) VALUES (-1, 7); INSERT INTO lake SELECT * FROM heap")
        db.execute("SELECT coldfront.drain('lake')")
        yield db


def answer(db, query):
    try:
        done = db.execute(query).pgresult
    except psycopg.Error as error:
        return error.sqlstate
    return [[done.get_value(row, at) for at in range(done.nfields)] for row in range(done.ntuples)]


def check(db, query):
    """Compares the rows as text, and returns the plan."""
    expected = answer(db, query.format(t="heap"))
    assert isinstance(expected, list), (expected, query)
    assert answer(db, query.format(t="lake")) == expected, query
    return "\n".join(line for (line,) in db.execute("EXPLAIN (ANALYZE, VERBOSE) " + query.format(t="lake")))


def check_in_engine(db, query):
    plan = check(db, query)
    assert is_one_engine_query(plan) and not any(word in plan for word in ("Aggregate", "WindowAgg", "Filter:", "Fallback")), plan


def each(pattern, expressions):
    return ", ".join(pattern.replace("@", f"({expression})") for expression in expressions)


@pytest.mark.slow
def test_each_quotient_has_the_digits_and_the_scale_of_postgresql(db):
    """The sum of one row keeps its scale, and keeps the division from being left to PostgreSQL."""
    check_in_engine(db, f"SELECT id, {each('sum(@)', QUOTIENTS + MODEST)} FROM {{t}} GROUP BY id ORDER BY id")


def test_aggregates_of_quotients(db):
    calls = each("sum(@), avg(@), count(@), sum(@) FILTER (WHERE id % 2 = 0)", MODEST + ["rate / nullif(big, 0)", "wide / 1.19"])
    check_in_engine(db, f"SELECT {calls} FROM {{t}}")
    check_in_engine(db, f"SELECT {calls} FROM {{t}} WHERE id * 2 < -5")
    check_in_engine(db, f"SELECT g, {calls} FROM {{t}} GROUP BY ROLLUP (g) ORDER BY g")
    # PostgreSQL may return any of several equal values, whose scales can differ.
    check_in_engine(db, f"SELECT g, {each('trim_scale(min(@)), trim_scale(max(@))', MODEST)} FROM {{t}} GROUP BY g ORDER BY g")
    check_in_engine(db, "SELECT g FROM {t} GROUP BY g HAVING avg(price / 1.19) > min(tiny / 3) ORDER BY sum(price / 1.19), g")


@pytest.mark.parametrize("window", ["", "PARTITION BY g", "ORDER BY id", "PARTITION BY g ORDER BY id ROWS BETWEEN 2 PRECEDING AND 1 PRECEDING"])
def test_quotients_in_a_window(db, window):
    check_in_engine(db, f"SELECT id, {each('sum(@) OVER w, avg(@) OVER w', MODEST[:3])} FROM {{t}} WINDOW w AS ({window}) ORDER BY id")


def test_rounding(db):
    forms = ["round(@)", "round(@, 2)", "round(@, 17)", "trunc(@)", "trunc(@, 3)", "floor(@)", "ceil(@)", "@::bigint", "@::numeric(18, 1)"]
    calls = each(", ".join(f"sum({form})" for form in forms) + ", min(@::float8), min(@::text COLLATE \"C\")", [*MODEST, "free"])
    check_in_engine(db, f"SELECT id, {calls} FROM {{t}} WHERE id < 1000 GROUP BY id ORDER BY id")
    check_in_engine(db, "SELECT (price / 1.19)::integer, round(tiny / 0.3, 1), count(*) FROM {t} GROUP BY 1, 2 ORDER BY 1, 2")


def test_comparisons_and_order(db):
    tests = ["@ > 0.5", "@ = 1", "@ <= -0.000125", "@ >= wide", "@ < free", "@ IN (0, 2, 0.25)", "@ IS NULL", "@ IS DISTINCT FROM price / 1.0"]
    calls = each(", ".join(f"sum(id) FILTER (WHERE {test})" for test in tests), [*MODEST, "wide / nullif(rate, 0)"])
    check_in_engine(db, f"SELECT {calls} FROM {{t}}")
    for quotient in ("wide / nullif(tiny, 0)", "tiny / nullif(wide, 0)", MODEST[0], MODEST[9]):
        check_in_engine(db, f"SELECT id FROM (SELECT id, rank() OVER (ORDER BY {quotient}) AS r FROM {{t}}) AS x ORDER BY r, id")
    check_in_engine(db, "SELECT count(*), sum(a.id - b.id) FROM {t} AS a JOIN {t} AS b ON a.price / 1.6 = b.rate / 0.8")


def test_quotients_pass_through_subqueries(db):
    inner = "SELECT g, price / 1.19 AS q FROM {t} UNION ALL SELECT g, rate FROM {t}"
    check_in_engine(db, f"SELECT g, sum(q), avg(q / 3) FROM ({inner}) AS x WHERE q <> 0 GROUP BY g ORDER BY g")
    check_in_engine(db, "SELECT count(*) FROM {t} WHERE price < (SELECT max(price / 3) * 0.5 FROM {t})")


def test_an_average_in_two_phases_counts_only_the_operand_that_can_be_null(db):
    """The engine lacks `gcd`, so it returns a sum and a count for each group."""
    calls = each("avg(@)", [*MODEST, "2 * n::numeric - 0.5", "price / NULL::integer"])
    plan = check(db, f"SELECT gcd(g, 4), {calls} FROM {{t}} GROUP BY 1 ORDER BY 1")
    assert "Engine Rows: 8\n" in plan and re.search(r'count\(\w+\."?price"?\)', plan) and "count((epoch_us(" in plan, plan


def test_a_guard_keeps_zero_from_the_division(db):
    for query in ("SELECT sum(100 / tiny) FROM {t} WHERE tiny <> 0", "SELECT count(*) FROM {t} WHERE zero <> 0 AND price / zero > 0.5"):
        check_in_engine(db, query)


@pytest.mark.parametrize(
    ("query", "sqlstate"),
    [
        ("SELECT sum(price / zero) FROM {t}", "22012"),
        ("SELECT count(price / zero) FROM {t}", "22012"),
        ("SELECT count(*) FROM {t} WHERE free / 0.0 > 1", "22012"),
        ("SELECT sum(price / zero) OVER (PARTITION BY g) FROM {t}", "22012"),
        ("SELECT sum((rate / 0.001)::integer) FROM {t}", "22003"),
        ("SELECT sum((price / 0.3)::numeric(9, 2)) FROM {t}", "22003"),
    ],
)
def test_errors(db, query, sqlstate):
    assert [answer(db, query.format(t=table)) for table in ("heap", "lake")] == [sqlstate, sqlstate]


@pytest.mark.parametrize(
    "call",
    [
        "sum(round(wide / 0.3, 2))",
        "sum(wide / 0.3 * wide * wide)",
        # Each value has fewer than 76 digits, but their sum has more.
        "sum(CASE WHEN g = 1 THEN wide / 0.3 ELSE tiny / 1e30 / 1e30 END)",
        "sum(CASE WHEN g = 1 THEN wide / 0.3 ELSE tiny / 1e30 / 1e30 END) OVER (ORDER BY id)",
    ],
)
def test_postgresql_takes_over_if_a_number_is_too_long(db, call):
    assert "Engine Fallback: data" in check(db, f"SELECT {call} FROM {{t}}")


def test_postgresql_takes_over_for_special_values(db):
    with db.transaction(force_rollback=True):
        for table in ("heap", "lake"):
            db.execute(f"INSERT INTO {table} (g, free) VALUES (1, 'NaN'), (2, 'Infinity'), (3, 1e100), (4, 1e-100)")
        check(db, "SELECT g, sum(free / 3), sum(round(free, 2)), count(*) FILTER (WHERE 1 / nullif(free, 0) > 0) FROM {t} GROUP BY g ORDER BY g")


@pytest.fixture(scope="module")
def few(db):
    """The average of `u` in group 1 is 0.000000454545454545454545, and that of `v` is 0.000000045454545454545455."""
    db.execute("CREATE TABLE heap_few (g integer, p numeric(9,2), u numeric(9,6), v numeric(9,6), f numeric)")
    db.execute("CREATE TABLE lake_few (LIKE heap_few) USING iceberg")
    db.execute(
        """INSERT INTO heap_few VALUES (1, 100, 0.000005, 0.000001, 1), (1, 100, 0, 0, 1.0), (1, 200, 0, 0, 2.00), (2, NULL, NULL, NULL, NULL);
        INSERT INTO heap_few SELECT 1, NULL, CASE WHEN i <= 8 THEN 0 END, 0 FROM generate_series(1, 19) AS i;
        INSERT INTO lake_few SELECT * FROM heap_few"""
    )
    db.execute("SELECT coldfront.drain('lake_few')")
    return db


# The average of `u`, rounded to 20 digits.
NEAR = "0.00000045454545454545"
MEANS = "SELECT avg(u) FROM {t}_few GROUP BY g"


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT sum(round(a, 18)) FROM (SELECT avg(p / 100) AS a FROM {t}_few GROUP BY g) AS x", "1.333333333333333333"),
        ("SELECT sum(a) FROM (SELECT avg(f) AS a FROM {t}_few GROUP BY g) AS x", "1.3333333333333333"),
        ("SELECT g FROM {t}_few GROUP BY g HAVING avg(p / 100) = sum(p / 100) / count(p)", "1"),
        ("SELECT max(round(a, 18)) FROM (SELECT avg(p / 100) OVER (PARTITION BY g) AS a FROM {t}_few) AS x", "1.333333333333333333"),
        ("SELECT max(round((SELECT avg(p / 100) FROM {t}_few WHERE g = o.g), 18)) FROM {t}_few AS o", "1.333333333333333333"),
        ("SELECT count(*) FROM {t}_few WHERE coalesce(p / 3, 1e-25) IN (0, 7)", "0"),
        ("SELECT count(*) FROM {t}_few WHERE coalesce(p / 3, 1e-25) IN (1e-25, 7)", "20"),
        ("SELECT count(*) FROM {t}_few WHERE coalesce(p / 3, 1e-25) IN (SELECT u FROM {t}_few)", "0"),
        ("SELECT count(*) FROM {t}_few WHERE u IN (SELECT coalesce(p / 3, 1e-25) FROM {t}_few)", "0"),
        (f"SELECT count(*) FROM ({MEANS} HAVING avg(u) IN ({NEAR}, 7)) AS x", "0"),
        (f"SELECT count(*) FROM ({MEANS} HAVING avg(u) <> ALL ('{{{{{NEAR}, 7}}}}')) AS x", "1"),
        (f"SELECT count(*) FROM ({MEANS} HAVING avg(u) = ANY (ARRAY[{NEAR}, g])) AS x", "0"),
        (f"SELECT count(*) FROM ({MEANS} HAVING avg(u) IN ({MEANS})) AS x", "1"),
        (f"SELECT count(*) FROM {{t}}_few WHERE u + {NEAR} IN ({MEANS})", "0"),
        (f"SELECT count(*) FROM {{t}}_few WHERE u + {NEAR} < (SELECT avg(u) FROM {{t}}_few)", "10"),
        (f"SELECT count(*) FROM ({MEANS} UNION ALL SELECT p / 4 FROM {{t}}_few) AS x (a) WHERE a > {NEAR}", "4"),
        ("SELECT max(n) FROM (SELECT count(*) OVER (PARTITION BY coalesce(u / 3, 1e-25)) AS n FROM {t}_few) AS x", "12"),
        ("SELECT sum(a) FROM (SELECT round(avg(v), 19) AS a FROM {t}_few GROUP BY g) AS x", "0.0000000454545454545"),
        ("SELECT max(a COLLATE \"C\") FROM (SELECT round(avg(u), 22)::text AS a FROM {t}_few GROUP BY g) AS x", "0.0000004545454545454545"),
    ],
)
def test_every_digit_of_a_quotient_counts(few, query, expected):
    assert answer(few, query.format(t="heap")) == [[expected.encode()]]
    check_in_engine(few, query)


def test_postgresql_divides_an_average_that_is_only_returned(few):
    plan = check(few, "SELECT g, avg(p), avg(p / 100), avg(f) FROM {t}_few GROUP BY g ORDER BY g")
    assert is_one_engine_query(plan) and "coldfront_quotient(" not in plan, plan


def test_a_quotient_is_not_combined_with_a_number_of_unknown_scale(few):
    check(few, f"SELECT g FROM {{t}}_few GROUP BY g HAVING avg(u) + (SELECT min(p / 100) FROM {{t}}_few) > 1 + {NEAR}")
    check(few, "SELECT sum(round(a, 18)) FROM (SELECT avg((SELECT max(p / 100) FROM {t}_few) + p) AS a FROM {t}_few GROUP BY g) AS x")
