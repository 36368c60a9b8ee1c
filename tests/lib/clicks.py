"""Queries in the 43 shapes of ClickBench, over synthetic page views."""

from __future__ import annotations

import re
from pathlib import Path

COLUMNS = (
    "watchid bigint, title text, eventtime timestamp, eventdate date, counterid integer, clientip integer, regionid integer, userid bigint, "
    "url text, referer text, isrefresh smallint, resolutionwidth smallint, mobilephone smallint, mobilephonemodel text, "
    "advengineid smallint, searchengineid smallint, searchphrase text, traficsourceid smallint, islink smallint, isdownload smallint, "
    "dontcounthits smallint, urlhash bigint, refererhash bigint, windowwidth integer, windowheight integer"
)

QUERIES = dict(enumerate(re.findall(r"^SELECT .*(?=;$)", Path(__file__).with_suffix(".sql").read_text(), re.MULTILINE), 1))


def rows(count: int) -> str:
    """SQL of DuckDB's that makes the table with so many rows."""
    values = {
        "watchid": "(hash(i) // 2)::bigint",
        "title": "['', 'Google x', 'News ', 'Title '][1 + i % 4] || i % 5000",
        "eventtime": "timestamp '2013-07-01' + to_seconds(i * 7 % 2678400)",
        "eventdate": "date '2013-07-01' + (i * 7 % 2678400 // 86400)::integer",
        "counterid": "if(i % 3 = 0, 62, i % 500)",
        "userid": "if(i % 5000 = 0, 435090932899640449, (hash(i % 17000) // 2)::bigint)",
        "url": "'http://' || ['www.google.com', 'example.org', 'x.google.ru'][1 + i % 3] || '/' || hash(i) % 20000",
        "referer": "if(i % 3 = 0, '', 'https://www.site' || i % 900 || '.org/' || i % 77)",
        "mobilephonemodel": "['', '', '', 'iPad', 'Nokia'][1 + i % 5]",
        "searchphrase": "if(i % 4 <> 0, '', 'words ' || hash(i) % 9000)",
        "resolutionwidth": "300 + i % 1700",
        "isrefresh": "i % 7 // 6",
        "dontcounthits": "i % 11 // 10",
        "traficsourceid": "[-1, 6, 2][1 + i % 3]",
    }
    names = [column.split(" ")[0] for column in COLUMNS.split(", ")]
    made = ", ".join(f"{values.get(name, f'hash(i + {at}) % {10 + at}')} AS {name}" for at, name in enumerate(names))
    return f"CREATE TABLE hits AS SELECT {made} FROM range({count}) AS r(i)"
