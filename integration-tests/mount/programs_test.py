"""Unchanged programs, run by a user who is neither root nor a superuser."""

import pytest

pytestmark = pytest.mark.parametrize("cluster", ["open", "secured"], indirect=True)

PROJECT = """
mkdir -p ~/project/docs ~/project/empty
seq 400000 >~/project/numbers
echo 돌담 >~/'project/docs/read me'
install -m 750 /bin/echo ~/project/tool
chmod 400 ~/project/docs/*
find ~/project -exec touch -d @1500000000 {} +
"""

PRELUDE = r"""
inventory() { find "$1" -printf '%P %y %m %Ts\n' | sort; }
is_copied() { diff -r ~/project project; diff <(inventory ~/project) <(inventory project); }
prints() { diff <(printf '%s\n' "$@") -; }
export GIT_{AUTHOR,COMMITTER}_{NAME=Ann,EMAIL=ann@example.org}
set -x
"""

# A script that writes, and one that checks the result.
PROGRAMS = {
    "cp": ("cp ~/project/tool copy; cp ~/project/numbers copy", "cmp ~/project/numbers copy"),
    "cp-archive": ("cp --archive ~/project project", "is_copied"),
    "rsync": ("rsync -a ~/project/ project; seq 9 >>~/project/numbers; rsync -a ~/project/ project", "is_copied"),
    "tar": ("tar czf project.tgz -C ~ project; tar xf project.tgz", "is_copied"),
    "tar-links": (
        "ln -s ../numbers ~/project/docs/up; ln -s /absent ~/project/dangling; tar cf ~/t -C ~ project; tar xf ~/t",
        "readlink project/{docs/up,dangling} | prints ../numbers /absent; cmp project/docs/up ~/project/numbers",
    ),
    "append": ("for line in 1 2 3; do echo $line >>journal; done", "prints 1 2 3 <journal"),
    "inherited-output": ("(seq 2; echo 3; seq 4 5) >lines", "prints 1 2 3 4 5 <lines"),
    "execute": ("cat ~/project/tool >echo; chmod 700 echo", "./echo hello | prints hello"),
    "mv": ("cp -a ~/project draft; mv draft project", "is_copied; ls -A | prints project"),
    "rm": ("cp -r ~/project project; touch kept; rm -rf project", "ls -A | prints kept"),
    "sed": ("seq 3 >lines; sed --in-place 2d lines", "prints 1 3 <lines"),
    "truncate": ("seq 9 >lines; truncate -s 4 lines; truncate -s 6 lines", r"printf '1\n2\n\0\0' | cmp - lines"),
    "attributes": (
        "touch file; setfattr -n user.a -v 1 file; setfattr -n user.b -v 2 file; setfattr -x user.a file",
        "getfattr --dump file | grep = | prints 'user.b=\"2\"'",
    ),
    "vim": ("seq 3 >lines; vim --clean -es +2d +x lines", "prints 1 3 <lines; ls -A | prints lines"),
    "git": (
        """(cd ~/project; ln -s numbers alias; git init -q; git add -A; git commit -qm one)
        git clone -q file://$HOME/project clone; cd clone; seq 5 >numbers; git commit -qam two; git gc --quiet""",
        """cd clone; git fsck --strict; git log --format=%s | prints two one; git status -s | cmp - /dev/null
        readlink alias | prints numbers""",
    ),
    "sqlite": (
        """sqlite3 base 'CREATE TABLE n AS SELECT value FROM generate_series(1, 5000)'
        sqlite3 base 'DELETE FROM n WHERE value > 100; VACUUM; BEGIN; DELETE FROM n; ROLLBACK'""",
        "sqlite3 base 'PRAGMA integrity_check; SELECT sum(value) FROM n' | prints ok 5050",
    ),
    "gcc": (
        """echo 'int puts(const char *); int main(void) { puts("built"); }' >main.c
        gcc -c main.c; ar rcs main.a main.o; gcc -o main main.a""",
        "./main | prints built",
    ),
    "zipfile": (
        "python3 -m zipfile --create project.zip ~/project",
        "out=$(mktemp -d); python3 -m zipfile --extract project.zip $out; diff -r ~/project $out/project",
    ),
    "venv": (
        "python3 -m venv --without-pip environment",
        "environment/bin/python -c 'import sys; print(sys.prefix)' | prints $PWD/environment",
    ),
    "temporary-file": (
        """python3 -c 'if True:
            import os, tempfile
            with tempfile.TemporaryFile("w+", dir=os.getcwd()) as file:
                print("scratch", file=file)
                file.seek(3)
                print(file.read(), end="")' >result""",
        "prints atch <result; ls | prints result",
    ),
    "mmap": (
        """seq 3 >lines; python3 -c 'if True:
            import mmap
            with open("lines", "r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
                pages[2:3] = b"x"
                pages.flush()'""",
        "prints 1 x 3 <lines",
    ),
}


def write_and_check(mount, write, check, *arguments):
    """Checks twice: the second mount has nothing cached, so it shows what the cluster has stored."""
    mount.sh(write, *arguments)
    mount.sh(check, *arguments)
    mount.stop()
    mount.start().sh(check, *arguments)


@pytest.mark.parametrize("name", PROGRAMS)
def test_program(mount, name):
    write, check = PROGRAMS[name]
    mount.sh(PROJECT)
    write_and_check(mount, PRELUDE + write, PRELUDE + check)


MODEL_PRELUDE = """
import os, pathlib, hashlib
os.environ.update(HF_HUB_OFFLINE="1", HF_HUB_DISABLE_TELEMETRY="1", HF_HOME=os.path.abspath("cache"))
import safetensors.torch, torch, transformers
torch.manual_seed(0)
weights = torch.randn(2048, 1024)
sizes = dict(vocab_size=500, hidden_size=32, num_hidden_layers=2, num_attention_heads=2, intermediate_size=64)
model = transformers.BertModel(transformers.BertConfig(**sizes))
"""

SAVE = """
torch.save({"weights": weights}, "checkpoint.pt")
safetensors.torch.save_file({"weights": weights}, "checkpoint.safetensors")
model.save_pretrained("model", max_shard_size="100KB")

# The cache as a download leaves it: a revision consists of links to files that are named after their contents.
repository, revision = pathlib.Path("cache/hub/models--local--tiny"), "1" * 40
for directory in ("blobs", "refs", f"snapshots/{revision}"):
    (repository / directory).mkdir(parents=True)
(repository / "refs/main").write_text(revision)
for file in pathlib.Path("model").iterdir():
    blob = "blobs/" + hashlib.sha256(file.read_bytes()).hexdigest()
    (repository / blob).write_bytes(file.read_bytes())
    (repository / "snapshots" / revision / file.name).symlink_to(f"../../{blob}")
"""

LOAD = """
for mmap in (True, False):
    assert torch.equal(torch.load("checkpoint.pt", mmap=mmap)["weights"], weights)
with safetensors.safe_open("checkpoint.safetensors", "pt") as file:
    assert torch.equal(file.get_tensor("weights"), weights)
for name in ("./model", "local/tiny"):
    loaded = transformers.AutoModel.from_pretrained(name)
    torch.testing.assert_close(loaded.state_dict(), model.state_dict(), rtol=0, atol=0)
"""


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.needs("torch")
def test_torch_safetensors_and_transformers(installed, mount):
    python = '"$1" -I -X pycache_prefix=$HOME/bytecode -c'
    arguments = installed / "python", MODEL_PRELUDE + SAVE, MODEL_PRELUDE + LOAD
    write_and_check(mount, f'{python} "$2"', f'{python} "$3"', *arguments)
