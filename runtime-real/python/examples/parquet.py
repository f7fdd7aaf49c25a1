"""Writes Parquet with pandas and queries it with DuckDB: `python parquet.py cairn://demo`."""

import sys

import duckdb
import fsspec
import pandas as pd

url = f"{sys.argv[1]}/sales.parquet"
pd.DataFrame({"region": ["north", "south"] * 50, "amount": range(100)}).to_parquet(url)

duckdb.register_filesystem(fsspec.filesystem("cairn"))
query = "SELECT region, sum(amount) FROM read_parquet(?) GROUP BY region ORDER BY region"
print(duckdb.execute(query, [url]).fetchall())
