"""Writes and reads a table on four worker processes: `python dask_job.py cairn://demo`."""

import sys

import dask
import dask.dataframe as dd
import pandas as pd

if __name__ == "__main__":
    url = f"{sys.argv[1]}/numbers"
    with dask.config.set(scheduler="processes", num_workers=4):
        dd.from_pandas(pd.DataFrame({"n": range(1000)}), npartitions=8).to_parquet(url, overwrite=True)
        print(dd.read_parquet(url)["n"].sum().compute())
