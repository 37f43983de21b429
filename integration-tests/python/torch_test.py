"""Training jobs: loading samples and saving checkpoints."""

import json
import signal
from concurrent.futures import ThreadPoolExecutor

import fsspec
import pytest
import safetensors.torch
import torch
from clients import content
from support import MIB, START_METHODS, python

PATHS = [f"/samples/{number:04}" for number in range(10_000)]
WEIGHTS = torch.arange(2 * MIB, dtype=torch.float32)


class Samples(torch.utils.data.Dataset):
    def __init__(self, fs):
        self.fs = fs

    def __len__(self):
        return len(PATHS)

    def __getitems__(self, indices):
        first, *rest = (PATHS[index] for index in indices)
        return [self.fs.cat_file(first), *self.fs.cat_ranges(rest, None, None, on_error="raise")]


@pytest.fixture(scope="module")
def samples(doldam_cluster):
    fs = doldam_cluster.filesystem()
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda path: fs.pipe_file(path, content(4096, path), replication=1), PATHS))
    assert fs.find("/samples") == PATHS
    return Samples(fs)


@pytest.mark.parametrize("method", START_METHODS)
def test_eight_workers_load_all_samples_while_the_parent_writes(samples, root, method):
    assert samples.fs.cat_file(PATHS[0]) == content(4096, PATHS[0])
    with samples.fs.open(f"{root}/log", "wb") as log:
        log.write(content(3 * MIB))
        loader = torch.utils.data.DataLoader(samples, batch_size=64, num_workers=8, multiprocessing_context=method)
        for path, sample in zip(PATHS, (sample for batch in loader for sample in batch), strict=True):
            assert sample == content(4096, path)
        log.write(b"end")
    assert samples.fs.cat_file(f"{root}/log") == content(3 * MIB) + b"end"


@pytest.fixture
def checkpoint(fs, url):
    with fs.open(f"{url}/model.pt", "wb") as file:
        torch.save(WEIGHTS, file)
    return f"{url}/model.pt"


def test_the_previous_checkpoint_loads_after_an_exception(fs, checkpoint):
    class Broken:
        def __reduce__(self):
            raise ZeroDivisionError

    for opener in (fs.open, fsspec.open):
        with pytest.raises(ZeroDivisionError), opener(checkpoint, "wb") as file:
            torch.save([-WEIGHTS, Broken()], file)
        with opener(checkpoint) as file:
            assert torch.equal(torch.load(file), WEIGHTS)


def test_the_previous_checkpoint_loads_after_kill_9(fs, checkpoint):
    code = f"""
        import torch
        with fs.open({checkpoint!r}, "wb", replication=1) as file:
            write = file.write
            # After more than one block.
            file.write = lambda data: write(data) if file.tell() < {150 * MIB} else signal.raise_signal(signal.SIGKILL)
            torch.save([torch.ones({MIB}) for _ in range(50)], file)
    """
    python(code, -signal.SIGKILL)
    with fs.open(checkpoint) as file:
        assert torch.equal(torch.load(file), WEIGHTS)


def save_and_load_twice(rank, url, rendezvous):
    # Imported here, so that the loader's workers start faster.
    import torch.distributed.checkpoint as dcp

    torch.distributed.init_process_group("gloo", f"file://{rendezvous}", rank=rank, world_size=2)
    for step in (10, 20):
        dcp.save({f"rank{rank}": WEIGHTS + step + rank}, checkpoint_id=url)
        state = {f"rank{other}": torch.zeros_like(WEIGHTS) for other in range(2)}
        dcp.load(state, checkpoint_id=url)
        assert all(torch.equal(state[f"rank{other}"], WEIGHTS + step + other) for other in range(2))
    torch.distributed.destroy_process_group()


def test_two_ranks_save_and_load_twice_at_one_url(fs, url, root, tmp_path):
    torch.multiprocessing.spawn(save_and_load_twice, (f"{url}/step", tmp_path / "rendezvous"), nprocs=2, daemon=True)
    assert fs.find(url) == [f"{root}/step/{name}" for name in (".metadata", "__0_0.distcp", "__1_0.distcp")]


def test_safetensors_are_read_whole_and_by_range(fs, url):
    path = f"{url}/model.safetensors"
    fs.pipe_file(path, safetensors.torch.save({"a": -WEIGHTS, "b": WEIGHTS}))
    assert torch.equal(safetensors.torch.load(fs.cat_file(path))["a"], -WEIGHTS)
    base = 8 + int.from_bytes(fs.cat_file(path, 0, 8), "little")
    start, end = json.loads(fs.cat_file(path, 8, base))["b"]["data_offsets"]
    assert fs.cat_ranges([path], base + start, base + end)[0] == WEIGHTS.numpy().tobytes()
