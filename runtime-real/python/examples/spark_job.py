"""Runs Spark on a mount: `python spark_job.py DIRECTORY [SPARK_MASTER]`. Every node needs the mount at the same path."""

import sys
from pathlib import Path

from pyspark.sql import SparkSession

url = Path(sys.argv[1]).absolute().as_uri()
builder = SparkSession.builder.config("spark.ui.enabled", "false")
if len(sys.argv) > 2:
    builder = builder.master(sys.argv[2])
else:
    builder = builder.master("local[2]").config("spark.driver.host", "127.0.0.1")
spark = builder.getOrCreate()

# Renames are atomic, so the default committer is safe.
for rows in (1000, 500):
    table = spark.range(rows).selectExpr("id", "id % 4 AS part")
    table.write.partitionBy("part").mode("overwrite").parquet(f"{url}/table")
print(f"table has {spark.read.parquet(f'{url}/table').count()} rows")

# The second query resumes from the checkpoint of the first.
for rows in (300, 400):
    spark.range(rows).write.mode("append").parquet(f"{url}/incoming")
    stream = spark.readStream.schema("id long").parquet(f"{url}/incoming").writeStream
    stream.option("checkpointLocation", f"{url}/checkpoint").trigger(availableNow=True).start(
        f"{url}/stream"
    ).awaitTermination()
print(f"stream has {spark.read.parquet(f'{url}/stream').count()} rows")
spark.stop()
