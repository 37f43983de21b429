"""Trees whose small files are transferred concurrently."""

import errno

from clients import content
from fsspec.callbacks import Callback
from support import fails

FILES = {f"d{number % 3}/f{number}": content(number * 997) for number in range(100)}


def local_tree(top):
    for name, data in FILES.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_bytes(data)
    return top


class Counting(Callback):
    def __init__(self):
        super().__init__()
        self.children = []

    def branched(self, path_1, path_2, **kwargs):
        self.children.append(Callback())
        return self.children[-1]


def test_a_tree_returns_whole_and_reports_its_progress(fs, root, tmp_path):
    up, down = Counting(), Counting()
    fs.put(local_tree(tmp_path / "in"), f"{root}/a", recursive=True, callback=up)
    fs.copy(f"{root}/a", f"{root}/b", recursive=True)
    fs.get(f"{root}/b", tmp_path / "out", recursive=True, callback=down)
    assert {name: (tmp_path / "out" / name).read_bytes() for name in FILES} == FILES
    for callback in (up, down):
        assert callback.value == callback.size == len(FILES) + 4
        assert sum(child.value for child in callback.children) == sum(map(len, FILES.values()))


def test_one_refused_file_fails_the_call(fs, root, tmp_path):
    fs.pipe_file(f"{root}/d1/f70", b"kept")
    with fails(errno.EEXIST):
        fs.put(f"{local_tree(tmp_path / 'in')}/", root, recursive=True, mode="create")
    assert fs.cat_file(f"{root}/d1/f70") == b"kept"
