"""However a program ends or closes its file, it saves the file or fails. Only `close` replaces one."""

import bz2
import gzip
import io
import signal
import tarfile
import zipfile

import pytest
from support import python

OLD = b"old"
# `data` is what a program wrote, once the file is unpacked.
UNCLOSED = {
    "json": "json.dump('data', fs.open(path, 'w'))",
    "c-function": "print('data', file=fs.open(path, 'w'))",
    "local": "def save():\n file = fs.open(path, 'wb')\n file.write(b'data')\nsave()",
    "gzip": "with gzip.open(fs.open(path, 'wb'), 'wt') as file: file.write('data')",
    "zipfile": "with zipfile.ZipFile(fs.open(path, 'wb'), 'w') as file: file.writestr('a', 'data')",
    "logging": "logging.basicConfig(stream=fs.open(path, 'w'), format='%(message)s'); logging.error('data')",
    "cycle": "owner = [fs.open(path, 'w')]; owner.append(owner); owner[0].write('data'); del owner; gc.collect()",
    "global": "file = fs.open(path, 'w'); file.write('data')",
    "global-layers": "def f(): pass\nfile = bz2.open(io.BufferedWriter(fs.open(path, 'wb')), 'wt'); file.write('data')",
    "global-compression": "file = fs.open(path, 'w', compression='gzip'); file.write('data')",
    "global-tar": "file = tarfile.open(fileobj=fs.open(path, 'wb'), mode='w|gz'); file.addfile(*member)",
    "leaked": "file = fs.open(path, 'w'); file.write('data'); ctypes.pythonapi.Py_IncRef(ctypes.py_object(file))",
    "finalizer": """
class Report:
    def __del__(self):
        self.file.write('ta')
        self.file.close()
report = Report()
report.file = fs.open(path, 'w')
report.file.write('da')""",
    "late-text": "report = Footer(fs.open(path, 'w'))",
    "late-buffer": "report = Footer(io.TextIOWrapper(io.BufferedWriter(fs.open(path, 'wb'))))",
    "late-gzip": "report = Footer(gzip.open(fs.open(path, 'wb'), 'wt'))",
    "late-cache": "report = Footer(fsspec.open(f'simplecache::{url}', 'w').open())",
    "late-module": "json.report = Footer(fs.open(path, 'w')); sys.keep = json",
    "opened-in-finalizer": "class Report:\n def __del__(self): save_unclosed(path)\nreport = Report()",
    "weakref": "file = fs.open(path, 'w'); file.write('data'); weakref.finalize(fs, file.close)",
    "early-atexit": "atexit.register(lambda: file.write('data')); file = fs.open(path, 'w')",
    "inside-atexit": "atexit.register(lambda: globals().setdefault('file', fs.open(path, 'w')).write('data'))",
    "sys-exit": "def main():\n file = fs.open(path, 'w')\n file.write('data')\n sys.exit(0)\nmain()",
    "os-exit": "file = fs.open(path, 'w'); file.write('data'); os._exit(0)",
    "thread": "threading.Thread(target=lambda: (threading.main_thread().join(), save_unclosed(path))).start()",
    "thread-pool": "futures.ThreadPoolExecutor().submit(save_unclosed, path)",
    "process": """
def work():
    global file
    file = fs.open(path, 'w')
    file.write('data')
child = multiprocessing.get_context('fork').Process(target=work)
child.start()
child.join()
sys.exit(child.exitcode)""",
    "process-pool": "with multiprocessing.get_context('fork').Pool(1) as pool: pool.map(save_unclosed, [path])",
    "executor": """
with futures.ProcessPoolExecutor(1, multiprocessing.get_context('fork')) as pool:
    pool.submit(save_unclosed, path).result()""",
    "zip": "file = fsspec.filesystem('zip', fo=url, mode='w'); file.pipe_file('a', b'data'); file.close()",
    "zip-url": "with fsspec.open(f'zip://a::{url}', 'w', zip={'mode': 'w'}) as file: file.write('data')",
    "compressor": "file = fsspec.open(url, 'wb', compression='gzip').open(); file.write(b'data'); file.close()",
    "simplecache": "fsspec.open(f'simplecache::{url}', 'wb').open().write(b'data')",
    "filecache": "file = fsspec.open(f'filecache::{url}', 'w').open(); file.write('data')",
    "blockcache": "fsspec.open(f'blockcache::{url}', 'w').open().write('data')",
}
# Each leaves a fragment, and must exit with this status.
INTERRUPTED = {
    "exception": (1, "file = fs.open(path, 'w'); file.write('da'); 1 / 0"),
    "python-function": (1, "json.dump(['da', print], fs.open(path, 'w'))"),
    "c-function": (1, "fs.open(path, 'w').writelines(str(1 / number) for number in (1, 0))"),
    "caught": (1, "try: json.dump(['da', print], fs.open(path, 'w'))\nexcept TypeError as error: pass"),
    "interrupt": (-signal.SIGINT, "file = fs.open(path, 'w'); file.write('da'); raise KeyboardInterrupt"),
    "exit-3": (3, "file = fs.open(path, 'w'); file.write('da'); sys.exit(3)"),
    "exit-3-local": (3, "def main():\n file = fs.open(path, 'w')\n file.write('da')\n sys.exit(3)\nmain()"),
    "exit-3-in-with": (3, "with fs.open(path, 'w') as file: file.write('da'); sys.exit(3)"),
    "exit-0-in-with": (1, "with fs.open(path, 'w') as file: file.write('da'); sys.exit(0)"),
    "exit-0-in-cache": (1, "with fsspec.open(f'simplecache::{url}', 'w') as file: file.write('da'); sys.exit()"),
    "exit-0-in-transaction": (1, "with fs.transaction: fs.pipe_file(path, b'da'); sys.exit()"),
    "open-transaction": (1, "fs.start_transaction(); fs.pipe_file(path, b'da')"),
    "open-cache-transaction": (
        1,
        "cache = fsspec.filesystem('simplecache', fs=fs); cache.start_transaction(); cache.pipe_file(path, b'da')",
    ),
    "uncommitted": (1, "with fs.open(path, 'wb', autocommit=False) as file: file.write(b'da')\ndel file"),
    "atexit-close": (1, "file = fs.open(path, 'w'); atexit.register(file.close); file.write('da'); 1 / 0"),
    "generator": (1, "def lines():\n with fs.open(path, 'w') as file: yield file.write('da')\nnext(lines())"),
    "zip": (1, "file = fsspec.filesystem('zip', fo=url, mode='w'); file.pipe_file('a', b'da'); 1 / 0"),
    "thread": (1, "threading.Thread(target=lambda: json.dump(['da', print], fs.open(path, 'w'))).start()"),
    "with-in-thread": (1, "def work():\n with fs.open(path, 'w'): 1 / 0\nthreading.Thread(target=work).start()"),
    "translated-in-thread": (
        1,
        """
def work():
    try:
        with fs.open(path, 'w'): 1 / 0
    except ZeroDivisionError: raise RuntimeError from None
threading.Thread(target=work).start()""",
    ),
    "daemon": (1, "in_daemon(lambda wait: (file := fs.open(path, 'w'), file.write('da'), wait()))"),
    "lent-to-daemon": (1, "file = fs.open(path, 'w'); in_daemon(lambda wait, it=file: (it.write('da'), wait()))"),
    "os-exit-in-with": (1, "def work():\n with fs.open(path, 'w') as file: file.write('da'); os._exit(0)\nwork()"),
}
PRELUDE = """
import atexit, bz2, ctypes, gc, gzip, io, json, logging, multiprocessing, tarfile, threading, weakref, zipfile
from concurrent import futures
path = {path!r}
url = 'doldam://' + path
member = tarfile.TarInfo('a'), io.BytesIO(b'data')
member[0].size = 4
def save_unclosed(path):
    fs.open(path, 'w').write('data')
class Footer:
    def __init__(self, file):
        self.file = file
        file.write('da')
    def __del__(self):
        self.file.write('ta')
def obstruct(result):
    fs.rm(os.path.dirname(path), recursive=True)
    fs.touch(os.path.dirname(path))
    return result
def in_daemon(work):
    reached = threading.Event()
    wait = lambda: (reached.set(), threading.Event().wait())
    threading.Thread(target=work, args=[wait], daemon=True).start()
    reached.wait()
os.dup2(1, 2)
"""


def run(path, code, status):
    return python(PRELUDE.format(path=path) + code, status)


def unpack(stored):
    if stored.startswith(b"PK"):
        return zipfile.ZipFile(io.BytesIO(stored)).read("a")
    stored = {b"\x1f\x8b": gzip.decompress, b"BZ": bz2.decompress}.get(stored[:2], bytes)(stored)
    if len(stored) == tarfile.RECORDSIZE:
        return tarfile.open(fileobj=io.BytesIO(stored)).extractfile("a").read()
    return stored.strip(b'"\n')


@pytest.fixture
def path(root):
    return f"{root}/file"


@pytest.mark.parametrize("how", UNCLOSED)
def test_an_unclosed_file_is_saved_unless_it_would_replace_one(fs, path, how):
    assert run(path, UNCLOSED[how], 0) == ""
    assert unpack(fs.cat_file(path)) == b"data"
    fs.pipe_file(path, OLD)
    assert f"{path} was not saved, because it was never closed" in run(path, UNCLOSED[how], 1)
    assert fs.cat_file(path) == OLD


@pytest.mark.parametrize("how", INTERRUPTED)
def test_a_fragment_is_not_saved_and_the_program_fails(fs, path, how):
    status, code = INTERRUPTED[how]
    run(path, code, status)
    assert not fs.exists(path)


@pytest.mark.parametrize(("ending", "status", "waits"), [("", 0, 0), ("file.close()", 0, 1), ("1 / 0", 1, 1)])
def test_the_exit_waits_for_cancelled_transfers_but_not_for_an_open_file(path, ending, status, waits):
    code = f"""
from doldam._connection import Connection
Connection.wait_for_cleanup = lambda self: print('<waiting>')
file = fs.open(path, 'w')
{ending}"""
    assert run(path, code, status).count("<waiting>") == waits


@pytest.mark.parametrize("has_log", [False, True])
@pytest.mark.parametrize("ends", [False, True])
def test_an_upload_in_a_daemon_thread_ends_during_the_exit_or_fails_it(fs, path, tmp_path, has_log, ends):
    source = tmp_path / "source"
    source.write_bytes(b"data")
    code = f"""
from doldam._connection import Connection
if {has_log}: log = fs.open(path + '.log', 'w')
reached, released = threading.Event(), threading.Event()
class Held(fsspec.callbacks.Callback):
    def relative_update(self, count): reached.set(), released.wait()
thread = threading.Thread(target=fs.put_file, args=[{str(source)!r}, path, Held()], daemon=True)
if {ends}: Connection.wait_for_cleanup = lambda self: (released.set(), thread.join())
thread.start()
reached.wait()"""
    output = run(path, code, 0 if ends else 1)
    if ends:
        assert fs.cat_file(path) == b"data"
    else:
        assert f"{path} was not saved, because the program ended while it was being stored" in output


def test_closing_in_an_exit_handler_replaces_the_file(fs, path):
    fs.pipe_file(path, OLD)
    run(path, "atexit.register(lambda: file.close()); file = fs.open(path, 'w'); file.write('data')", 0)
    assert fs.cat_file(path) == b"data"


def test_calling_a_finalizer_explicitly_replaces_the_file(fs, path):
    fs.pipe_file(path, OLD)
    run(path, "file = fs.open(path, 'w'); close = weakref.finalize(fs, file.close); file.write('data'); close()", 0)
    assert fs.cat_file(path) == b"data"


@pytest.mark.parametrize(("rest", "status"), [("", 0), ("more", 1)])
def test_an_exit_loses_nothing_of_a_published_log(fs, path, rest, status):
    code = (
        f"with fs.open(path, 'a') as log: log.write('1'); log.flush(); log.buffer.sync(); log.write({rest!r}); exit()"
    )
    run(path, code, status)
    assert fs.cat_file(path) == b"1"


def test_an_exit_reports_the_buffered_end_of_a_published_log(path):
    run(path, "with fs.open(path, 'ab') as log: log.sync(); (text := io.TextIOWrapper(log)).write('1'); exit()", 1)


def test_a_finished_transaction_of_a_cache_is_no_loss(path):
    code = """
cache = fsspec.filesystem('simplecache', fs=fs)
with cache.transaction: (saved := cache.open(path, 'wb')).close()
try:
    with cache.transaction: (cancelled := cache.open(path, 'wb')).write(None)
except TypeError: pass"""
    run(path, code, 0)


def test_an_unclosed_append_or_published_file_replaces_nothing(fs, path):
    fs.pipe_file(path, OLD)
    run(path, "file = fs.open(path, 'wb'); file.write(b'1'); file.publish(); file.write(b'2')", 0)
    run(path, "fs.open(path, 'a').write('3'); file = fs.open(path, 'a'); file.write('4')", 0)
    assert fs.cat_file(path) == b"1234"


@pytest.mark.parametrize("wrapper", ["gzip.open(file, 'w')", "zipfile.ZipFile(file, 'w')"])
def test_closing_a_file_before_its_compressor_fails_the_program(path, wrapper):
    assert "close the wrapper first" in run(
        path, f"with fs.open(path, 'wb') as file: outer = {wrapper}\ndel outer; gc.collect()", 1
    )


def test_wrappers_in_a_cycle_never_save_a_fragment(fs, path):
    code = "owner = [gzip.open(fs.open(path, 'wb'), 'wt')]; owner.append(owner); owner[0].write('data')"
    assert "reference cycle" in run(path, f"gc.disable(); {code}; del owner; gc.collect()", 1)
    assert not fs.exists(path)


@pytest.mark.parametrize(
    "code",
    [
        "obstruct(fs.open(path, 'w')).write('data')",
        "file = obstruct(fs.open(path, 'w')); file.write('data')",
        "file = obstruct(fs.open(path, 'w')); file.write('data'); atexit.register(file.close)",
        "atexit.register(fs.pipe_file, obstruct(path), b'data')",
        "class Report:\n def __del__(self):\n  with fs.open(path, 'w') as file: obstruct(file)\nReport()",
        "logging.basicConfig(stream=obstruct(fs.open(path, 'w')))\nfor _ in range(9): logging.error('x' * (1 << 20))",
    ],
)
def test_a_failure_that_python_ignores_fails_the_program(fs, path, code):
    assert "doldam: error: " + path in run(path, code, 1)


def test_a_loss_does_not_cut_short_the_rest_of_the_exit(fs, path, tmp_path):
    fs.pipe_file(path, OLD)
    code = f"""
save_unclosed(path)
local = open('{tmp_path}/local', 'w')
local.write('data')
other = fs.open(path + '2', 'w')
other.write('data')"""
    run(path, code, 1)
    assert (tmp_path / "local").read_bytes() == fs.cat_file(path + "2") == b"data"


@pytest.mark.parametrize("ending", ["sys.exit()", "del file; os._exit(0)"])
def test_a_child_does_not_repeat_the_buffered_bytes_of_a_cached_file(fs, path, ending):
    code = f"""
file = fsspec.filesystem('simplecache', fs=fs).open(path, 'wb')
file.write(b'data')
if os.fork() == 0: {ending}
os.wait()
file.close()"""
    assert run(path, code, 0) == ""
    assert fs.cat_file(path) == b"data"


def test_a_child_does_not_inherit_a_loss(fs, path):
    fs.pipe_file(path, OLD)
    code = "save_unclosed(path)\nif os.fork() == 0: os._exit(0)\nprint('child', os.wait()[1])"
    assert "child 0" in run(path, code, 1)
