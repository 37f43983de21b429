"""Only a successful `close` replaces a file."""

import errno
import gc
import gzip
import io
import signal
from contextlib import closing

import fsspec
import pytest
from clients import content
from support import MIB, command, fails, python, record

OLD = b"the last good checkpoint"
NEW = content(MIB).hex().encode()
OPENERS = {
    "binary": lambda fs, path: fs.open(path, "wb"),
    "text": lambda fs, path: fs.open(path, "w"),
    "buffered": lambda fs, path: io.BufferedWriter(fs.open(path, "wb")),
    "gzip": lambda fs, path: fs.open(path, "wb", compression="gzip"),
    "gzip-text": lambda fs, path: fs.open(path, "w", compression="gzip"),
    "closing": lambda fs, path: closing(fs.open(path, "wb")),
    "fsspec": lambda fs, path: fsspec.open(f"doldam://{path}", "wb"),
    "fsspec-gzip-text": lambda fs, path: fsspec.open(f"doldam://{path}", "wt", compression="gzip"),
    "simplecache": lambda fs, path: fsspec.open(f"simplecache::doldam://{path}", "wb"),
    "filecache-gzip-text": lambda fs, path: fsspec.open(f"filecache::doldam://{path}", "wt", compression="gzip"),
    "blockcache": lambda fs, path: fsspec.open(f"blockcache::doldam://{path}", "wb"),
    "simplecache-dir": lambda fs, path: fsspec.open(f"simplecache::dir://{path[1:]}::doldam:///", "wb"),
}


@pytest.fixture
def path(fs, root):
    fs.pipe_file(f"{root}/file", OLD)
    yield f"{root}/file"
    assert fs.find(root) == [f"{root}/file"]


def write(file):
    file.write("new" if isinstance(file, io.TextIOBase) else b"new")
    file.flush()


@pytest.mark.parametrize("how", OPENERS)
def test_close_replaces_the_file_and_flush_does_not(fs, path, how):
    with OPENERS[how](fs, path) as file:
        write(file)
        assert fs.cat_file(path) == OLD
    stored = fs.cat_file(path)
    assert (gzip.decompress(stored) if "gzip" in how else stored) == b"new"


@pytest.mark.parametrize("how", OPENERS)
def test_an_exception_keeps_the_old_file(fs, path, how):
    for kind in (ZeroDivisionError, KeyboardInterrupt, SystemExit):
        with pytest.raises(kind), OPENERS[how](fs, path) as file:
            write(file)
            raise kind(3)
        del file
        assert fs.cat_file(path) == OLD


@pytest.mark.parametrize("cache", ["simplecache", "filecache"])
@pytest.mark.parametrize("opener", [fsspec.open, lambda url, mode: fsspec.open_files([url], mode)])
def test_a_cache_keeps_no_fragment_and_can_seek(fs, path, cache, opener):
    url = f"{cache}::doldam://{path}"
    with pytest.raises(ZeroDivisionError), opener(url, "wb") as opened:
        write(opened[0] if isinstance(opened, list) else opened)
        raise ZeroDivisionError
    with fsspec.open(url) as file:
        assert file.read() == fs.cat_file(path) == OLD
    with opener(url, "wb") as opened:
        file = opened[0] if isinstance(opened, list) else opened
        file.write(b"few")
        file.seek(0)
        file.write(b"n")
    assert fs.cat_file(path) == b"new"


@pytest.mark.parametrize(
    "wrap", [io.TextIOWrapper, io.BufferedWriter, lambda it: io.TextIOWrapper(io.BufferedWriter(it))]
)
@pytest.mark.parametrize("is_cached", [False, True])
def test_closing_a_file_before_its_wrapper_saves_the_buffered_bytes(fs, path, wrap, is_cached):
    gc.collect()
    with (fsspec.filesystem("simplecache", fs=fs) if is_cached else fs).open(path, "wb") as file:
        wrapper = wrap(file)
        wrapper.write("new" if isinstance(wrapper, io.TextIOBase) else b"new")
    assert fs.cat_file(path) == b"new"


def test_a_cached_file_can_be_closed_inside_its_with_block(fs, path):
    with fsspec.filesystem("simplecache", fs=fs).open(path, "wb") as file:
        file.write(b"new")
        file.close()
    assert fs.cat_file(path) == b"new"


def test_the_transaction_of_a_cache_saves_only_closed_files(fs, path):
    cache = fsspec.filesystem("simplecache", fs=fs, skip_instance_cache=True)
    with pytest.raises(ValueError, match="not closed"), cache.transaction:
        cache.open(path, "wb").write(b"new")
    assert fs.cat_file(path) == OLD
    with cache.transaction:
        cache.pipe_file(path, b"new")
        assert fs.cat_file(path) == OLD
    assert fs.cat_file(path) == b"new"


@pytest.mark.parametrize("how", ["binary", "simplecache"])
def test_a_dropped_wrapper_leaves_the_decision_to_the_owner_of_the_file(fs, path, how):
    with OPENERS[how](fs, path) as file:
        io.TextIOWrapper(file).write("new")
        assert fs.cat_file(path) == OLD
    assert fs.cat_file(path) == b"new"


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["wb", "w"])
def test_an_exit_keeps_the_old_file_and_frees_the_reserved_space(new_cluster, mode):
    new_cluster(racks=["/r1"]).run("put", "-", "/file", stdin=OLD)
    python(
        f"""
        from cluster import wait_until
        from support import record
        file = fs.open("/file", {mode!r})
        file.write({b"x" if mode == "wb" else "x"!r} * {4 * MIB})
        wait_until("space is reserved", lambda: record("admin", "report")["open_files"]["reserved"])
    """,
        1,
    )
    assert command("cat", "/file") == OLD
    assert record("admin", "report")["open_files"]["reserved"] == 0


def test_kill_9_keeps_the_old_file_and_does_not_block_the_next_save(fs, path):
    code = f"file = fs.open({path!r}, 'wb'); file.write(bytes({8 * MIB})); file.flush()"
    python(f"{code}; signal.raise_signal(signal.SIGKILL)", -signal.SIGKILL)
    assert fs.cat_file(path) == OLD
    fs.pipe_file(path, NEW)
    assert fs.cat_file(path) == NEW


@pytest.mark.parametrize("how", ["binary", "text", "fsspec", "simplecache"])
def test_an_exception_handler_can_save(fs, path, how):
    try:
        raise KeyboardInterrupt
    except KeyboardInterrupt:
        with OPENERS[how](fs, path) as file:
            write(file)
    assert fs.cat_file(path) == b"new"


def test_a_failed_append_leaves_no_bytes_and_no_lease(fs, path):
    with pytest.raises(ZeroDivisionError), fs.open(path, "ab") as file:
        file.write(NEW)
        raise ZeroDivisionError
    assert fs.cat_file(path) == OLD
    with fs.open(path, "ab") as file:
        file.write(b"!")
    assert fs.cat_file(path) == OLD + b"!"


@pytest.mark.parametrize("method", ["publish", "sync"])
def test_published_bytes_are_visible_and_outlast_an_exception(fs, path, method):
    with pytest.raises(ZeroDivisionError), fs.open(path, "wb") as file:
        file.write(b"published")
        getattr(file, method)()
        assert command("cat", path) == b"published"
        file.write(b" and more")
        raise ZeroDivisionError
    assert fs.cat_file(path) == b"published"


def test_the_last_close_wins(fs, path):
    with fs.open(path, "wb") as outer:
        outer.write(NEW)
        with fs.open(path, "wb") as inner:
            inner.write(b"inner")
        assert fs.cat_file(path) == b"inner"
    assert fs.cat_file(path) == NEW


def test_a_transaction_defers_its_files(fs, url, root, tmp_path):
    (tmp_path / "local").write_bytes(NEW)
    fs.pipe_file(f"{root}/opened", OLD)

    def save():
        with fsspec.open(f"{url}/opened", "wb") as file:
            file.write(NEW)
        fs.pipe_file(f"{root}/piped", b"small")
        fs.put(tmp_path / "local", f"{root}/put")
        assert fs.cat(root, recursive=True) == {f"{root}/opened": OLD}

    with pytest.raises(ZeroDivisionError), fs.transaction:
        save()
        raise ZeroDivisionError
    with fs.transaction:
        save()
    assert fs.cat(root, recursive=True) == {f"{root}/opened": NEW, f"{root}/piped": b"small", f"{root}/put": NEW}


def test_renaming_a_directory_publishes_its_files_without_copying(fs, url, root):
    fs.pipe({f"{url}/partial/0": b"0", f"{url}/partial/1": b"1"})
    inode = fs.info(f"{url}/partial")["ino"]
    fs.rename(f"{url}/partial", f"{url}/done")
    assert fs.info(f"{url}/done")["ino"] == inode
    assert fs.cat(url, recursive=True) == {f"{root}/done/0": b"0", f"{root}/done/1": b"1"}


def test_a_quota_fails_the_save_even_if_the_program_ignores_the_error(fs, root, path):
    command("defaults", "set", root, "--block-size", "1MiB")
    command("quota", "set", root, "--space", "10MiB", "--names", "4")
    file = fs.open(path, "wb")
    with fails(errno.EDQUOT, "quota"):
        for _ in range(200):
            file.write(NEW)
    for _ in range(2):
        with pytest.raises(OSError, match="quota"):
            file.close()
    with fails(errno.EDQUOT, "quota"):
        fs.makedirs(f"{root}/a/b/c/d/e")
    assert fs.cat_file(path) == OLD


def test_a_copy_stays_private_in_a_transaction(fs, root):
    fs.touch(f"{root}/private")
    fs.chmod(f"{root}/private", 0o600)
    with fs.transaction:
        fs.copy(f"{root}/private", f"{root}/copy")
    assert fs.info(f"{root}/copy")["mode"] & 0o777 == 0o600


@pytest.mark.parametrize("encoding", ["utf-16", "utf-8-sig"])
def test_text_has_one_byte_order_mark(fs, path, encoding):
    for mode in "wa":
        with fs.open(path, mode, encoding=encoding) as file:
            file.write(mode)
    assert fs.cat_file(path) == "wa".encode(encoding)


def test_a_final_dot_uploads_the_contents_of_a_directory(fs, root, tmp_path):
    (tmp_path / "a").touch()
    fs.put(f"{tmp_path}/.", root, recursive=True)
    assert fs.find(root) == [f"{root}/a"]
