"""Runs Spark for spark_test.py. Each request is a JSON array: the name of a function below, and its arguments."""

# mypy runs without pyspark.
# mypy: disable-error-code="import-not-found"

import json
import os
import sys
from typing import Any

from pyspark.sql import SparkSession


def sql(statement: str) -> list[list[Any]]:
    """Returns the rows of a statement."""
    return [list(row) for row in spark.sql(statement).collect()]


def write_parquet(query: str, path: str, mode: str) -> None:
    """Writes the rows of a query, partitioned by the column `part`."""
    spark.sql(query).write.partitionBy("part").parquet(path, mode)


def start_stream(directory: str, condition: str) -> None:
    """Starts copying distinct numbers from `in` to `out`, one file per batch. The state is in the checkpoint."""
    numbers = spark.readStream.schema("id LONG").option("maxFilesPerTrigger", 1).csv(f"{directory}/in")
    writer = numbers.dropDuplicates().where(condition).writeStream.trigger(availableNow=True)
    writer.option("checkpointLocation", f"{directory}/checkpoint").start(f"{directory}/out", queryName="numbers")


def await_stream() -> None:
    """Waits until the stream has processed all input. Raises its error, if any."""
    spark.streams.awaitAnyTermination()
    spark.streams.resetTerminated()


# The JVM inherits standard output, so the responses get a descriptor of their own.
responses = os.fdopen(os.dup(1), "w")
os.dup2(2, 1)
os.environ.update(SPARK_LOCAL_IP="127.0.0.1", PYSPARK_PYTHON=sys.executable)
builder = SparkSession.builder.master("local[2]")
for setting in sys.argv[1:]:
    builder = builder.config(*setting.split("=", 1))
spark = builder.getOrCreate()
for line in sys.stdin:
    name, *arguments = json.loads(line)
    try:
        response = {"result": globals()[name](*arguments)}
    except Exception as error:
        response = {"error": str(error)}
    print(json.dumps(response), file=responses, flush=True)
