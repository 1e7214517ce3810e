"""Private networks, Debian machines under systemd, and Podman. Each lives in namespaces of its own, and ends with its process."""

import contextlib
import os
import pathlib
import shlex
import signal
import subprocess

from testkit.dev import until

COMMAND_SECONDS_MAX = 600


def run(*command, check=True, **options):
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX, **options)
    assert not check or done.returncode == 0, f"{shlex.join(done.args)}\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
    return done


class Namespaces(contextlib.ExitStack):
    """Holds new namespaces open. `kinds` are options of both unshare and nsenter, such as --net."""

    def __init__(self, *kinds, env=None):
        super().__init__()
        holder = subprocess.Popen(["unshare", *kinds, "sh", "-c", "echo; exec sleep infinity"], stdout=subprocess.PIPE)
        self.callback(holder.wait)
        self.callback(holder.kill)
        holder.stdout.readline()
        self.pid, self.env = holder.pid, {**os.environ, **(env or {})}
        self.prefix = ["nsenter", f"--target={holder.pid}", *kinds]

    def run(self, *command, env=None, **options):
        return run(*self.prefix, *command, env={**self.env, **(env or {})}, **options)

    def spawn(self, log, *command, stop=signal.SIGKILL):
        """Starts a process that writes to `log`, and that is stopped at the end."""
        with open(log, "a", encoding="utf-8") as file:
            process = subprocess.Popen([*self.prefix, *map(str, command)], env=self.env, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        self.callback(process.wait)
        self.callback(process.send_signal, stop)
        return process


class Network(Namespaces):
    """A bridge without a route to the outside. Commands run on its hub. `hosts` is an /etc/hosts file for all members."""
    HUB = "10.77.0.1"

    def __init__(self, directory):
        super().__init__("--net")
        self.hosts, self.count = directory / "hosts", 1
        self.hosts.write_text("127.0.0.1 localhost\n")
        self.hosts.chmod(0o644)
        self.run("sh", "-ec", f"ip link set lo up; ip link add hub up type bridge; ip address add {self.HUB}/24 dev hub")

    def add_host(self, *names):
        """Creates a member with these host names, and returns the path of its network namespace."""
        self.count += 1
        member, link, address = self.enter_context(Namespaces("--net")), f"veth{self.count}", f"10.77.0.{self.count}"
        self.run("ip", "link", "add", link, "up", "master", "hub", "type", "veth", "peer", "name", "eth0", "netns", member.pid)
        member.run("sh", "-ec", f"ip link set lo up; ip address add {address}/24 dev eth0; ip link set eth0 up")
        with open(self.hosts, "a", encoding="utf-8") as file:
            file.write(f"{address} {' '.join(names)}\n")
        return f"/proc/{member.pid}/ns/net"


class DebianMachine(Namespaces):
    """Boots a copy-on-write copy of a Debian root with systemd-nspawn, as NAME.example.org."""

    def __init__(self, name, base, network, directory, has_postgres=False):
        super().__init__("--mount")
        root, upper, work = (directory / name / part for part in ("root", "upper", "work"))
        for path in (root, upper, work):
            path.mkdir(parents=True)
        upper.chmod(0o755)
        super().run("mount", "-t", "overlay", "-o", f"lowerdir={base},upperdir={upper},workdir={work}", "overlay", root)
        super().run("mount", "-t", "tmpfs", "tmpfs", "/run")
        # Each systemd needs a control group of its own.
        groups = [pathlib.Path(f"/sys/fs/cgroup/{tree}/writ-test-{self.pid}") for tree in ("systemd", "unified") if os.path.isdir(f"/sys/fs/cgroup/{tree}")]
        groups = groups or [pathlib.Path(f"/sys/fs/cgroup/writ-test-{self.pid}")]
        for group in groups:
            group.mkdir()
            self.callback(run, "find", group, "-depth", "-type", "d", "-delete", check=False)
        enter_groups = "".join(f"echo $$ >{group}/cgroup.procs; " for group in groups) + 'exec "$@"'
        boot = ["systemd-nspawn", "--quiet", "--boot", "--register=no", "--keep-unit", "--console=pipe", "--resolv-conf=off", f"--directory={root}",
                f"--hostname={name}", f"--network-namespace-path={network.add_host(f'{name}.example.org')}", f"--bind-ro={network.hosts}:/etc/hosts",
                *([] if has_postgres else ["systemd.mask=postgresql.service", "systemd.mask=postgresql@15-main.service"])]
        nspawn = self.spawn(directory / f"{name}.log", "sh", "-c", enter_groups, "sh", *boot, stop=signal.SIGTERM)
        self.init = until("systemd to start", lambda: run("pgrep", "--parent", nspawn.pid, "--exact", "systemd", check=False).stdout.strip())
        # Killing the first process of a PID namespace ends all the others.
        self.callback(run, "kill", "-KILL", self.init, check=False)
        self.user = "root"
        until("the boot to finish", lambda: self.run("systemctl is-system-running").stdout.strip() in ("running", "degraded"), 90, 0.2)

    def command(self, line):
        return ["nsenter", f"--target={self.init}", "--all", "--root", "--wd", "su", "--login", self.user, "--command", line]

    def run(self, line, input=""):
        return run(*self.command(line), input=input, check=False)

    def output(self, line, input=""):
        return run(*self.command(line), input=input).stdout.strip()

    def write(self, name, text):
        self.output(f"cat >{name}", input=text)

    def install(self, package):
        with open(package, "rb") as file:
            run(*self.command("cat >/var/tmp/writ.deb"), stdin=file)
        return self.output("apt-get install --yes --quiet /var/tmp/writ.deb 2>&1 && rm /var/tmp/writ.deb")


class Podman(Namespaces):
    """Podman with its own store, and without control groups, which may be unavailable in a container."""

    def __init__(self, directory):
        settings = {
            "CONTAINERS_CONF": '[containers]\ndefault_ulimits=["nofile=4096:4096","nproc=4096:4096"]\ncgroups="disabled"\n'
                               f'[engine]\ncgroup_manager="cgroupfs"\nevents_logger="file"\nruntime="crun"\ntmp_dir="{directory}/podman/tmp"\n'
                               f'[network]\nnetwork_config_dir="{directory}/podman/networks"\n',
            "CONTAINERS_STORAGE_CONF": f'[storage]\ndriver="overlay"\ngraphroot="{directory}/podman/store"\nrunroot="{directory}/podman/run"\n',
        }
        for name, text in settings.items():
            (directory / name).write_text(text)
        super().__init__("--mount", env={"BUILDAH_ISOLATION": "chroot", **{name: str(directory / name) for name in settings}})
        # crun refuses a mixture of cgroup versions.
        self.run("umount", "/sys/fs/cgroup/unified", check=False)
        self.callback(self.run, "podman", "rm", "--all", "--force", "--depend", "--time", "0", check=False)
