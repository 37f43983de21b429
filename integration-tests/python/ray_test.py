"""Ray Data and Ray Train, whose workers get a pickled file system."""

import tempfile
import textwrap

import pytest
from support import python


@pytest.fixture
def ray(private_network, fs, tmp_path, monkeypatch):
    """Runs a program with its own Ray cluster."""
    # Without this file, Ray queries the clouds' metadata services even if its usage statistics are off.
    (tmp_path / "ray_bootstrap_config.yaml").write_text("max_workers: 0\n")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RAY_USAGE_STATS_ENABLED", "0")
    # Also on Linux, this selects loopback instead of looking for a public address.
    monkeypatch.setenv("RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER", "0")
    # The paths of Ray's sockets must be short.
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        options = f"num_cpus=2, include_dashboard=False, object_store_memory=200 << 20, _temp_dir={directory!r}"
        yield lambda code: python(f"import ray\nray.init('local', {options})\n{textwrap.dedent(code)}")


def test_ray_data_takes_the_url_with_a_prefix(ray, fs, url):
    ray(f"""
        ray.data.range(1000, override_num_blocks=2).write_parquet("fsspec+{url}/table")
        rows = ray.data.read_parquet("fsspec+{url}/table").take_all()
        assert sorted(row["id"] for row in rows) == list(range(1000))
    """)
    assert fs.glob(f"{url}/table/*.parquet")


def test_ray_train_resumes_from_a_checkpoint(ray, fs, url):
    ray(f"""
        import tempfile, torch
        from ray import train
        from ray.train.torch import TorchTrainer

        def work():
            history = []
            if checkpoint := train.get_checkpoint():
                with checkpoint.as_directory() as directory:
                    history = torch.load(directory + "/model.pt") + ["resumed"]
            for step in range(2):
                history.append(step)
                with tempfile.TemporaryDirectory() as directory:
                    torch.save(history, directory + "/model.pt")
                    train.report(dict(history=history), train.Checkpoint.from_directory(directory))
            if not checkpoint:
                train.get_all_reported_checkpoints()  # Waits until the controller has them.
                raise RuntimeError("the first attempt fails")

        config = train.RunConfig(
            name="job",
            storage_path="fsspec+{url}",
            failure_config=train.FailureConfig(max_failures=1),
            checkpoint_config=train.CheckpointConfig(num_to_keep=1),
        )
        result = TorchTrainer(work, scaling_config=train.ScalingConfig(num_workers=1), run_config=config).fit()
        assert result.metrics["history"] == [0, 1, "resumed", 0, 1], result
    """)
    assert len(fs.glob(f"{url}/job/*/model.pt")) == 1
