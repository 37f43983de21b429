"""Methods, file objects and errors."""

import array
import errno
import io
import os
import random
import stat
from concurrent.futures import ThreadPoolExecutor

import fsspec
import pytest
from clients import content
from support import MIB, command, fails, record

DATA = content(3 * MIB + 17)


@pytest.fixture
def blocks(root):
    command("put", "--block-size", "1MiB", "-", f"{root}/blocks", stdin=DATA)
    return f"{root}/blocks"


def test_every_method_accepts_urls(fs, url, root, tmp_path):
    fs.mkdir(f"{url}/empty")
    fs.makedirs(f"{url}/empty", exist_ok=True)
    fs.rmdir(f"{url}/empty")
    fs.pipe({f"{url}/a": b"one\ntwo"})
    fs.cp_file(f"{url}/a", f"{url}/b")
    fs.copy(f"{url}/b", f"{url}/c")
    fs.mv(f"{url}/c", f"{url}/d")
    fs.rename(f"{url}/d", f"{url}/e")
    fs.get_file(f"{url}/e", tmp_path / "local")
    fs.put_file(tmp_path / "local", f"{url}/f")
    fs.get(f"{url}/f", tmp_path / "other")
    file = f"{url}/file"
    fs.put(tmp_path / "other", file)
    fs.rm_file(f"{url}/a")
    fs.rm([f"{url}/b", f"{url}/[e]*", *fs.glob(f"{url}/[f]")])
    fs.touch(file, truncate=False)
    fs.chmod(file, 0o640)
    assert fs.ls(url, detail=False) == fs.find(url) == fs.glob(f"{url}/*") == fs.expand_path(file) == [f"{root}/file"]
    assert list(fs.walk(url)) == [(root, [], ["file"])]
    assert fs.exists(file) and fs.lexists(file) and fs.isfile(file) and fs.isdir(url)
    assert fs.du(url) == fs.size(file) == fs.sizes([file])[0] == 7
    assert fs.info(file)["mode"] & 0o777 == 0o640
    assert fs.created(file) <= fs.modified(file)
    assert fs.cat(file) == fs.read_text(file).encode() == fs.get_mapper(url)["file"] == b"one\ntwo"
    assert fs.head(file, 3) == fs.read_block(file, 0, 3) == fs.cat_ranges([file], 0, 3)[0] == b"one"
    assert fs.tail(file, 3) == b"two"
    assert fs.unstrip_protocol(root) == url


@pytest.mark.parametrize("size", [0, 1, 65537, MIB + 1, pytest.param(140 * MIB, marks=pytest.mark.slow)])
def test_all_routes_agree_with_the_command(fs, root, size, tmp_path):
    data = content(size)
    fs.pipe_file(f"{root}/piped", data)
    fs.get_file(f"{root}/piped", tmp_path / "local")
    fs.put_file(tmp_path / "local", f"{root}/put")
    with fs.open(f"{root}/written", "wb") as file:
        assert file.write(bytearray(fs.cat_file(f"{root}/put"))) == file.tell() == size
    assert command("cat", f"{root}/written") == data
    digest = command("checksum", f"{root}/written").split()[0].decode()
    assert fs.ukey(f"{root}/piped") == digest
    assert fs.checksum(f"{root}/put") == int(digest, 16)


def test_a_reader_behaves_like_a_local_file(fs, blocks):
    choices = random.Random(1)
    model = io.BytesIO(DATA)
    with fs.open(blocks) as file:
        assert isinstance(file, io.RawIOBase)
        for _ in range(60):
            size = choices.choice([0, 1, 4096, 70_000, MIB + 1])
            seek = choices.choice([(0, 1), (size, 1), (-size, 2), (MIB - 1, 0), (choices.randrange(len(DATA)), 0)])
            assert file.seek(*seek) == model.seek(*seek)
            assert file.read(size) == model.read(size)
            assert file.readline() == model.readline()
            found, expected = (array.array("i", range(2000)) for _ in range(2))
            assert file.readinto(found) == model.readinto(expected)
            assert bytes(found) == bytes(expected)
    with pytest.raises(ValueError, match="closed"):
        file.read()


def test_ranges_are_slices(fs, blocks):
    spans = [(None, 5), (-5, None), (MIB - 1, 2 * MIB + 1), (7, 7), (9, 3), (3 * MIB, 9 * MIB), (9 * MIB, None)]
    spans += [(-9 * MIB, 4), (-9, -2), (None, 5)]
    starts, ends = zip(*spans, strict=True)
    for (start, end), found in zip(spans, fs.cat_ranges([blocks] * len(spans), starts, ends), strict=True):
        assert found == fs.cat_file(blocks, start, end) == DATA[start:end]


def test_a_batch_keeps_its_order_and_reports_each_missing_file(fs, root):
    files = {f"{root}/{number}": content(number, str(number)) for number in reversed(range(70))}
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(fs.pipe_file, files, files.values()))
    assert list(fs.cat(list(files)).items()) == list(files.items())
    paths = [f"{root}/missing", *files]
    with fails(errno.ENOENT, "missing"):
        fs.cat(paths)
    with fails(errno.ENOENT, "missing"):
        fs.cat_ranges(paths, None, None, on_error="raise")
    assert fs.cat(paths, on_error="omit") == files
    error, *rest = fs.cat_ranges(paths, None, None)
    assert isinstance(error, FileNotFoundError)
    assert rest == list(files.values())


def test_a_writer_takes_any_buffer_which_the_caller_may_then_reuse(fs, root):
    buffer = bytearray(DATA[:-1])
    with fs.open(f"{root}/file", "xb", replication=2) as file:
        assert isinstance(file, io.RawIOBase)
        assert file.write(memoryview(buffer).cast("d")) == len(buffer)
        buffer[:] = bytes(len(buffer))
    with fs.open(f"{root}/file", "ab") as file:
        assert file.write(memoryview(b"a-b-")[::2]) == 2
        assert file.tell() == len(DATA) + 1
    assert fs.cat_file(f"{root}/file") == DATA[:-1] + b"ab"
    assert record("stat", f"{root}/file")["replication"] == 2


@pytest.mark.parametrize("name", ["a[1]", "a?", "a*", "a#b %41 돌담"])
def test_an_unusual_name_means_only_itself(fs, url, root, name):
    fs.pipe({f"{url}/{name}": b"unusual", f"{url}/a1": b"other"})
    assert f"{root}/{name}" in fs.ls(url, detail=False)
    assert fs.cat(f"{url}/{name}") == b"unusual"
    fs.rm(f"{url}/{name}")
    assert fs.find(url) == [f"{root}/a1"]


def test_brackets_alone_do_not_make_a_pattern(fs, url, root, tmp_path):
    files = {f"{root}/a1": b"other", f"{root}/run1/a": b"other"}
    fs.pipe(files)
    (tmp_path / "a1").touch()
    calls = [fs.cat, fs.rm, lambda it: fs.expand_path(it, recursive=True), lambda it: fs.get(it, f"{tmp_path}/")]
    calls += [lambda it: fs.copy(it, f"{root}/to/"), lambda it: fs.mv(it, f"{root}/to/")]
    for call in calls:
        for name in ("a[1]", "run[1]/*", "r*/[a]"):
            with fails(errno.ENOENT, "brackets alone .* glob"):
                call(f"{root}/{name}")
    with fails(errno.ENOENT, "brackets alone .* glob"):
        fs.put(tmp_path / "a[1]", f"{root}/to/")
    assert fsspec.get_mapper(url).get("a[1]") is None
    assert (
        [file.path for file in fsspec.open_files([f"{url}/a[1]"])] == fs.expand_path(f"{url}/a[1]") == [f"{root}/a[1]"]
    )
    assert fs.glob(f"{url}/a[1]") == fs.expand_path(f"{url}/[a]?") == [f"{root}/a1"]
    assert fs.cat(root, recursive=True) == files


@pytest.mark.parametrize("form", ["{url}/{name}", "simplecache::{url}/{name}", "dir://{name}::{url}"])
def test_open_files_stays_in_a_directory_with_brackets(fs, url, form):
    fs.pipe({f"{url}/run[1]/a": b"unusual", f"{url}/run1/a": b"other"})
    pattern, name = (form.format(url=url, name=name) for name in ("run[1]/*", "run[1]/a"))
    for urls in (pattern, [pattern], [name]):
        with fsspec.open_files(urls) as files:
            assert [file.read() for file in files] == [b"unusual"]


def test_the_keys_of_a_mapper_are_never_patterns(fs, root):
    mapper = fs.get_mapper(root)
    mapper["a1"] = b"other"
    for call in (mapper.__getitem__, mapper.__delitem__, lambda key: mapper.getitems([key])):
        with pytest.raises(KeyError):
            call("a*")
    with fails(errno.ENOENT):
        mapper.delitems(["a*"])
    assert mapper.getitems(["a1", "a?"], on_error="omit") == dict(mapper) == {"a1": b"other"}
    fs.chmod(root, 0o700)
    command("snapshot", "create", root, "old")
    with pytest.raises(OSError, match="read-only"):
        fs.get_mapper(f"{root}/.snapshot/old").clear()
    mapper.clear()
    assert not mapper and fs.info(root)["mode"] & 0o777 == 0o700


def test_a_pattern_stays_in_a_directory_with_an_unusual_name(fs, root):
    fs.pipe({f"{root}/run[1]/a": b"unusual", f"{root}/run1/a": b"other"})
    fs.copy(f"{root}/run[1]/*", f"{root}/copy/")
    fs.rm(f"{root}/run[1]/*")
    assert fs.cat(root, recursive=True) == {f"{root}/copy/a": b"unusual", f"{root}/run1/a": b"other"}


@pytest.mark.parametrize("pattern", ["*", "**", "**/*"])
@pytest.mark.parametrize("method", ["copy", "mv"])
def test_a_pattern_for_all_entries_keeps_an_only_subdirectory(fs, root, method, pattern):
    fs.pipe({f"{root}/from/only/a": b"new", f"{root}/to/a": b"kept"})
    getattr(fs, method)(f"{root}/from/{pattern}", f"{root}/to/", recursive=True)
    assert fs.cat(f"{root}/to", recursive=True) == {f"{root}/to/a": b"kept", f"{root}/to/only/a": b"new"}


def test_a_pattern_is_expanded_only_below_an_existing_directory(fs, root):
    fs.pipe({f"{root}/run[1]/file": b"", f"{root}/run1/file": b""})
    fs.rm(f"{root}/run[1]/*")
    assert fs.find(root) == [f"{root}/run1/file"]


def test_listings_are_not_cached(fs, root):
    assert fs.ls(root) == []
    command("touch", f"{root}/file")
    assert fs.ls(root, detail=False) == [f"{root}/file"]


def test_put_refuses_a_named_pipe(fs, root, tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with fails(errno.EINVAL, "not a regular file"):
        fs.put(tmp_path, root, recursive=True)
    with fails(errno.EINVAL, "not a regular file"), fs.transaction:
        fs.put(tmp_path, root, recursive=True)


def test_errors_are_those_of_python_and_change_nothing(fs, root):
    files = {f"{root}/file": b"file", f"{root}/full/file": b"full", f"{root}/other/file": b"other"}
    fs.pipe(files)
    cases = [
        (errno.ENOENT, "missing", [fs.open, fs.cat, fs.info, fs.ls, fs.du, fs.rm, fs.rmdir, fs.ukey]),
        (errno.ENOENT, "missing", [lambda it: fs.mv(it, f"{root}/file"), lambda it: fs.copy(it, f"{root}/file")]),
        (errno.EEXIST, "file", [fs.mkdir, lambda it: fs.open(it, "xb").close()]),
        (errno.EISDIR, "full", [fs.open, fs.cat_file, fs.rm_file, fs.touch, lambda it: fs.open(it, "wb").close()]),
        (errno.ENOTDIR, "file", [fs.rmdir, lambda it: fs.touch(f"{it}/below")]),
        (errno.ENOTEMPTY, "full", [fs.rmdir, fs.rm, lambda it: fs.rename(f"{root}/other", it)]),
    ]
    for number, name, calls in cases:
        for call in calls:
            with fails(number, f"{root}/{name}"):
                call(f"{root}/{name}")
    with pytest.raises(ValueError, match="mode"):
        fs.open(f"{root}/file", "w+b")
    with pytest.raises(ValueError, match="control characters"):
        fs.touch(f"{root}/a\0b")
    assert fs.cat(root, recursive=True) == files


def test_a_snapshot_keeps_the_old_file_and_is_read_only(fs, root, blocks):
    command("snapshot", "create", root, "old")
    kept = f"{root}/.snapshot/old/blocks"
    fs.pipe_file(blocks, b"new")
    assert fs.find(root) == [blocks]
    assert fs.find(f"{root}/.snapshot/old") == [kept]
    for change in (fs.touch, fs.rm):
        with pytest.raises(OSError, match="read-only"):
            change(kept)
    fs.copy(kept, blocks)
    assert fs.cat_file(kept) == fs.cat_file(blocks) == DATA


def test_a_link_is_neither_followed_nor_read_as_an_empty_file(fs, root, tmp_path):
    link = f"{root}/tree/link"
    fs.pipe({f"{root}/target/file": b"kept", f"{root}/tree/file": b""})
    command("ln", "-s", f"{root}/target", link)
    assert fs.isfile(link) and stat.S_ISLNK(fs.info(link)["mode"])
    assert fs.find(f"{root}/tree") == [f"{root}/tree/file", link]
    for read in (fs.open, fs.cat, lambda it: fs.cat([it])):
        with fails(errno.ELOOP, "symbolic link"):
            read(link)
    with fails(errno.ELOOP, "symbolic link"):
        fs.get(f"{root}/tree", tmp_path, recursive=True)
    fs.rm(f"{root}/tree", recursive=True)
    assert fs.cat(root, recursive=True) == {f"{root}/target/file": b"kept"}


def test_no_search_silently_stops_at_a_link_to_a_directory(fs, root, tmp_path):
    fs.pipe({f"{root}/shared/sub/b.csv": b"", f"{root}/table/1/a.csv": b""})
    command("ln", "-s", "1", f"{root}/table/latest")
    command("ln", "-s", "1/a.csv", f"{root}/table/notes")
    assert fs.glob(f"{root}/table/*/*.csv") == fs.glob(f"{root}/table/**/*.csv") == [f"{root}/table/1/a.csv"]
    command("ln", "-s", "../shared", f"{root}/table/2")
    assert fs.glob(f"{root}/table/1*/*.csv") == [f"{root}/table/1/a.csv"]
    for pattern in ("*/*.csv", "**/*.csv", "*/", "2/*", "2/sub/*"):
        for search in (fs.glob, fs.cat, lambda it: fs.get(it, f"{tmp_path}/"), lambda it: fs.copy(it, f"{root}/to/")):
            with fails(errno.ELOOP, "symbolic link to ../shared"):
                search(f"{root}/table/{pattern}")
    mapper = fs.get_mapper()
    for call in (fs.exists, fs.find, fs.du, fs.open, mapper.get, lambda it: mapper.getitems([it], on_error="omit")):
        with fails(errno.ELOOP, "symbolic link to ../shared"):
            call(f"{root}/table/2/sub")
    (tmp_path / "from/1").mkdir(parents=True)
    (tmp_path / "from/1/a.csv").touch()
    (tmp_path / "from/2").symlink_to(tmp_path)
    with fails(errno.ELOOP, "symbolic link"):
        fs.put(f"{tmp_path}/from/*/*.csv", f"{root}/to/")
