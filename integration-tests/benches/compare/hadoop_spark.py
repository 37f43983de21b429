"""The Spark job of the Hadoop mode. A request is the line `URL ROWS`, and the response is the time in seconds."""

# mypy runs without pyspark.
# mypy: disable-error-code="import-not-found"

import os
import sys
import time

from pyspark.sql import SparkSession

# The JVM inherits standard output, so the responses get a descriptor of their own.
responses = os.fdopen(os.dup(1), "w")
os.dup2(2, 1)
spark = SparkSession.builder.master("local[2]").config("spark.ui.enabled", "false").getOrCreate()
for line in sys.stdin:
    url, rows = line.split()[0], int(line.split()[1])
    began = time.monotonic()
    columns = ["id", "rand(1) AS price", "hex(xxhash64(id)) AS text", "id % 8 AS part"]
    spark.range(0, rows, 1, 4).selectExpr(*columns).write.partitionBy("part").parquet(url)
    totals = spark.read.parquet(url).selectExpr("count(*)", "sum(id)", "sum(price)", "max(text)").first()
    if totals[:2] != (rows, rows * (rows - 1) // 2):
        sys.exit(f"wrong totals in {url}: {totals}")
    print(time.monotonic() - began, file=responses, flush=True)
