"""Checks each row of the table in the Python guide, and runs the examples."""

import contextlib
import subprocess
import sys
from pathlib import Path

import pytest
from clusters import Dev

pytestmark = pytest.mark.libraries
EXAMPLES = Path(__file__).parents[1] / "examples"


@pytest.fixture
def url(root):
    return f"cairn:/{root}"


@pytest.fixture
def parquet(url):
    import pandas as pd

    pd.DataFrame({"n": range(100)}).to_parquet(f"{url}/table/part.parquet")
    return f"{url}/table/part.parquet"


def test_pandas(url, parquet):
    import pandas as pd

    pd.read_parquet(parquet).to_csv(f"{url}/t.csv.gz", index=False)
    assert pd.read_csv(f"{url}/t.csv.gz").n.sum() == 4950


def test_xarray_with_zarr(url):
    import xarray as xr

    xr.Dataset({"n": ("x", list(range(100)))}).chunk(10).to_zarr(f"{url}/t.zarr")
    assert xr.open_zarr(f"{url}/t.zarr").n.sum() == 4950


@pytest.mark.parametrize("streaming", [False, True])
def test_datasets(parquet, tmp_path, monkeypatch, streaming):
    monkeypatch.setenv("HF_UPDATE_DOWNLOAD_COUNTS", "0")  # offline mode would reject every URL
    monkeypatch.setenv("HF_HOME", str(tmp_path))
    import datasets

    rows = datasets.load_dataset("parquet", data_files=parquet, streaming=streaming, cache_dir=str(tmp_path))["train"]
    assert sum(row["n"] for row in rows) == 4950


def test_pyarrow(fs, root, parquet):
    import pyarrow.parquet as pq

    table = pq.read_table(f"fsspec+cairn://{root}/table/part.parquet")
    pq.write_to_dataset(table, f"{root}/copy", filesystem=fs)
    assert pq.read_table(f"{root}/copy", filesystem=fs) == table and table.num_rows == 100


def test_polars(fs, root, parquet):
    import polars as pl
    import pyarrow.dataset as ds

    with fs.open(parquet) as file:
        assert pl.read_parquet(file)["n"].sum() == 4950
    assert pl.scan_pyarrow_dataset(ds.dataset(f"{root}/table", filesystem=fs)).collect()["n"].sum() == 4950


def test_ray_data(fs, root, parquet, monkeypatch):
    monkeypatch.setenv("RAY_USAGE_STATS_ENABLED", "0")
    monkeypatch.setenv("RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER", "0")  # bind to loopback
    import ray

    ray.init(num_cpus=1, include_dashboard=False, _node_ip_address="127.0.0.1")
    try:
        assert sum(row["n"] for row in ray.data.read_parquet(f"{root}/table", filesystem=fs).take_all()) == 4950
    finally:
        ray.shutdown()


def test_torch_checkpoints(fs, url):
    import torch
    import torch.distributed.checkpoint as dcp

    dcp.save({"w": torch.arange(5.0)}, checkpoint_id=f"{url}/checkpoint")
    dcp.load(state := {"w": torch.zeros(5)}, checkpoint_id=f"{url}/checkpoint")
    with fs.open(f"{url}/state.pt", "wb") as file:
        torch.save(state, file)
    with fs.open(f"{url}/state.pt") as file:
        assert torch.load(file)["w"].sum() == 10


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_data_loader(fs, root, method):
    from torch.utils.data import DataLoader

    files = {f"{root}/{number}": b"%d" % number for number in range(16)}
    fs.pipe(files)
    assert fs.cat(f"{root}/0") == b"0"
    loader = DataLoader(list(files), batch_size=2, collate_fn=fs.cat, num_workers=4, multiprocessing_context=method)
    assert {path: data for batch in loader for path, data in batch.items()} == files


@pytest.mark.parametrize(
    "example, expected",
    [("parquet", "[('north', 2450), ('south', 2500)]"), ("dask_job", "499500"), ("training", "trained on 64 samples")],
)
def test_example(url, example, expected):
    output = subprocess.run([sys.executable, EXAMPLES / f"{example}.py", url], check=True, stdout=subprocess.PIPE)
    assert expected in output.stdout.decode()


def test_spark_on_a_mount(tmp_path, monkeypatch):
    # The default codec loads the wrong native library on a machine that has both glibc and musl.
    monkeypatch.setenv("PYSPARK_SUBMIT_ARGS", "--conf spark.sql.parquet.compression.codec=gzip pyspark-shell")
    (tmp_path / "mount").mkdir()
    with contextlib.closing(Dev(tmp_path, "--mount", tmp_path / "mount")):
        command = [sys.executable, EXAMPLES / "spark_job.py", tmp_path / "mount/spark"]
        output = subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout.decode()
    assert "table has 500 rows" in output and "stream has 700 rows" in output
