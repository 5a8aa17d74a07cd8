"""A Docker daemon for the tests of the image, and the checks that apply to every container."""

import contextlib
import os
import pathlib
import shutil
import subprocess
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[3]
IMAGE = "althing:image-test"
# What a node may take to end, in seconds: less than the grace periods of compose.yaml and statefulset.yaml.
STOP_S = 30


def report(text):
    print(f"-- {text}", flush=True)


def run(*command, **options):
    """Runs a command to its end; returns what it wrote, or fails with it."""
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=1800, **options)
    if done.returncode != 0:
        raise SystemExit(f"FAILED ({done.returncode}): {' '.join(map(str, command))}\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def eventually(what, seconds, condition):
    """Waits until the condition holds."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"FAILED: {what}: not within {seconds} s")
        time.sleep(0.1)


@contextlib.contextmanager
def daemon(keep):
    """A docker daemon. Gives the words that a command needs in front to run where its ports are."""
    if subprocess.run(["docker", "info"], capture_output=True).returncode == 0:
        yield []
        return
    if os.geteuid() != 0:
        raise SystemExit("no docker daemon answers, and only root can start one")
    folder = pathlib.Path(tempfile.mkdtemp(prefix="althing-image-"))
    space = folder.name
    run("ip", "netns", "add", space)
    run("ip", "-n", space, "link", "set", "lo", "up")
    # Not `ip netns exec`: it mounts /sys anew, and the daemon finds no control groups there.
    inside = ["nsenter", f"--net=/run/netns/{space}"]
    (folder / "exec").mkdir()
    options = ["--bridge=none", "--data-root", folder / "root", "--exec-root", folder / "exec"]
    options += ["--pidfile", folder / "pid", "-H", f"unix://{folder}/docker.sock"]
    options += ["--default-address-pool", "base=10.99.128.0/18,size=24"]
    with open(folder / "log", "wb") as log:
        process = subprocess.Popen([*inside, "dockerd", *map(str, options)], stdout=log, stderr=log)
    os.environ["DOCKER_HOST"] = f"unix://{folder}/docker.sock"
    try:
        answers = lambda: subprocess.run(["docker", "info"], capture_output=True).returncode == 0  # noqa: E731
        eventually("a docker daemon of our own", 60, lambda: answers() or process.poll() is not None)
        if process.poll() is not None:
            raise SystemExit("FAILED: dockerd\n" + (folder / "log").read_text(errors="replace")[-4000:])
        yield inside
    finally:
        if keep:
            report(f"kept: export DOCKER_HOST={os.environ['DOCKER_HOST']}; enter with {' '.join(inside)}")
        else:
            process.terminate()
            process.wait(60)
            subprocess.run(["ip", "netns", "del", space])
            # The daemon unmounts its file systems while it ends.
            shutil.rmtree(folder, ignore_errors=True)


def inspect(container, form):
    return run("docker", "inspect", "--format", form, container)


def check_container(container):
    """The container runs as it is meant to: no root, nothing to write but its volumes."""
    assert inspect(container, "{{.Config.User}}") == "10001:10001"
    assert inspect(container, "{{.HostConfig.ReadonlyRootfs}}") == "true"
    assert inspect(container, "{{.HostConfig.CapDrop}}") == "[ALL]"
    process = pathlib.Path("/proc", inspect(container, "{{.State.Pid}}"), "status").read_text()
    fields = dict(line.split(":\t", 1) for line in process.splitlines() if ":\t" in line)
    assert set(fields["Uid"].split()) == {"10001"}, fields["Uid"]
    assert int(fields["CapEff"], 16) == 0 and int(fields["NoNewPrivs"]) == 1


def stop(containers):
    """SIGTERM to all at once: each must end by itself, with success."""
    begun = time.monotonic()
    run("docker", "stop", "--time", STOP_S * 2, *containers)
    took = time.monotonic() - begun
    codes = {container: inspect(container, "{{.State.ExitCode}}") for container in containers}
    if set(codes.values()) != {"0"} or took > STOP_S:
        logs = [
            subprocess.run(["docker", "logs", "--tail", "30", one], capture_output=True, text=True) for one in codes
        ]
        output = "\n".join(log.stderr for log in logs)
        raise SystemExit(f"FAILED: after SIGTERM: exit codes {codes}, {took:.1f} s\n{output}")
    report(f"{len(containers)} ended in order, {took:.1f} s after SIGTERM")


def build(**variables):
    """Builds the image. The variables are for deploy/image/build."""
    run(ROOT / "deploy/image/build", IMAGE, env={**os.environ, "IMAGE_TOOL": "docker", **variables})
