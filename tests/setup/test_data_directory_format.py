"""Every command refuses a data directory of another format, and leaves it untouched."""

import contextlib
import hashlib
import shutil

import pytest

FORMAT_FILE = "writ-format"
PLANES = ["control-plane", "edge", "lake"]
COMMANDS = [
    ("control-plane", "control-plane"),
    ("control-plane", "cluster backup {work}/backup"),
    ("control-plane", "cluster restore {work}/backup"),
    ("control-plane", "cluster declare-restore"),
    ("control-plane", "join-token control-plane"),
    ("control-plane", "cluster join"),
    ("control-plane", "cluster recover"),
    ("edge", "edge"),
    ("edge", "edge --take-over"),
    ("lake", "lake"),
    ("lake", "lake promote"),
    ("lake", "lake erase --principal user:dana --reason test --yes"),
]


@pytest.fixture(scope="module")
def dev(new_dev):
    """An instance that has served a statement, and is stopped."""
    instance = new_dev().start("--separate")
    instance.psql("DEVELOPER", "SELECT 1")
    instance.stop()
    return instance


def snapshot(directory):
    """Returns the content and the times of everything in a directory. The change time also shows a chmod."""
    def describe(path):
        status = path.lstat()
        digest = hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else None
        return digest, status.st_mtime_ns, status.st_ctime_ns

    return {str(path): describe(path) for path in [directory, *directory.rglob("*")]}


@contextlib.contextmanager
def with_format(directory, text):
    """Replaces the directory's format file for a while. `None` removes it, as in a directory of a development build."""
    path = directory / FORMAT_FILE
    assert path.read_text() == "1\n"
    if text is None:
        path.unlink()
    else:
        path.write_text(text)
    try:
        yield
    finally:
        path.write_text("1\n")


def refusal(dev, directory, *args, env=None):
    """Runs a command that must refuse `directory` and change nothing in it or in the instance. Returns its message."""
    before = snapshot(dev.dir) | snapshot(directory)
    done = dev.writ(*args, check=False, env=env, input="")
    assert done.returncode == 1, done
    assert str(directory) in done.stderr and "Nothing was changed" in done.stderr, done.stderr
    assert snapshot(dev.dir) | snapshot(directory) == before
    return done.stderr


@pytest.mark.parametrize("plane, command", COMMANDS)
@pytest.mark.parametrize("text, reason", [(None, "development build"), ("2\n", "newer version")], ids=["older", "newer"])
def test_a_plane_refuses_another_format(dev, plane, command, text, reason):
    args = command.format(work=dev.work).split()
    with with_format(dev.dir / plane, text):
        assert reason in refusal(dev, dev.dir / plane, *args, "--config", dev.dir / f"{plane}.toml")


def test_a_worker_and_the_verifier_refuse_an_older_directory(dev):
    lake = dev.dir / "lake"
    config = dev.work / "worker.toml"
    config.write_text(f'name = "worker-1"\ndata_dir = "{lake}"\nlisten = "127.0.0.1:{dev.spare_port(2)}"\nhost_names = ["localhost"]\n'
                      'bucket = "s3://audit"\nlake_ingest = "localhost:1"\ncontrol_plane = "https://localhost:1"\nca_file = "ca.pem"\n')

    with with_format(lake, None):
        assert "development build" in refusal(dev, lake, "lake", "worker", "--config", config)
        assert "development build" in refusal(dev, lake, "audit", "verify", lake)
    dev.writ("audit", "verify", lake)


def test_init_refuses_an_older_directory(dev):
    root = dev.work / "root"
    directory = root / "var/lib/writ/control-plane"
    shutil.copytree(dev.dir / "control-plane", directory)

    with with_format(directory, None):
        assert "development build" in refusal(dev, directory, "init", "--host", "localhost", env={"WRIT_ROOT": str(root)})
    assert not (root / "etc").exists()


def test_writ_dev_refuses_an_older_directory(dev):
    with with_format(dev.dir, None):
        for args in ["--detach"], ["start", "edge"]:
            message = refusal(dev, dev.dir, "dev", *args, "--data-dir", dev.dir)
            assert "development build" in message and "--data-dir" in message and f"delete {dev.dir}" in message, message

    for plane in PLANES:
        with with_format(dev.dir / plane, None):
            assert "development build" in refusal(dev, dev.dir / plane, "dev", "--detach", "--data-dir", dev.dir)


def test_the_unmodified_directory_starts_and_a_running_instance_survives_a_refusal(dev):
    dev.start("--separate")
    assert dev.psql("DEVELOPER", "SELECT 1") == "1"

    with with_format(dev.dir / "edge", None):
        done = dev.writ("edge", "--take-over", "--config", dev.dir / "edge.toml", check=False)
        assert done.returncode == 1 and "development build" in done.stderr, done
        assert dev.psql("DEVELOPER", "SELECT 1") == "1"

    with with_format(dev.dir, None):
        dev.stop()
    for who in "DEVELOPER", "DIRECT":
        assert dev.psql(who, "SELECT 1", check=False).returncode != 0
