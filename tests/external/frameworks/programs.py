"""The programs of this folder: `python/celery_test.py` runs Celery. They are installed below `target`."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
INSTALLED = HERE.parents[2] / "target" / "frameworks"
SECONDS = 180  # for each program of `regions`, `tables` and `edge`
ENVIRONMENT = {
    **os.environ,
    "UV_CACHE_DIR": str(INSTALLED / "uv"),
    "NODE_PATH": str(INSTALLED / "node" / "node_modules"),
    "PYTHONDONTWRITEBYTECODE": "1",
    "PYTHONWARNINGS": "ignore",
}


def names(kind):
    """The frameworks that have a program of this kind: `test`, `kill`, `regions`, `cluster`, `tables` or `edge`."""
    return sorted(path.stem.removesuffix(f"_{kind}") for path in HERE.glob(f"*/*_{kind}.*"))


def is_ok(name: str, kind: str, endpoints: list[str]) -> bool:
    """Runs a program, and prints the result. The last line of a program that succeeds says what it did."""
    command = install(name, kind)
    log = INSTALLED / f"{name}-{kind}.log"
    with log.open("w") as output:
        process = start(command, endpoints, stdout=output, stderr=subprocess.STDOUT)
        try:
            wrong = "failed" if process.wait(SECONDS) else None
        except subprocess.TimeoutExpired:
            wrong = f"did not end within {SECONDS} s"
        finally:
            end(process)
    result = f"{wrong}: see {os.path.relpath(log)}" if wrong else f"ok, {log.read_text().splitlines()[-1]}"
    print(f"{name}: {result}", flush=True)
    return not wrong


def install(name, kind):
    """Installs what a program needs, and returns the command that runs it."""
    [path] = HERE.glob(f"*/{name}_{kind}.*")
    if path.suffix == ".py":
        uv = shutil.which("uv") or install_uv()
        run("Python", [uv, "sync", "--quiet", "--script", path])
        return [uv, "run", "--quiet", "--script", path]
    if path.suffix == ".js":
        install_node(path.with_name("package.json"))
        return ["node", path]
    if path.suffix == ".rb":
        if not shutil.which(name):
            sys.exit(f"there is no `{name}`: install the gem, or Debian's ruby-{name}")
        INSTALLED.mkdir(parents=True, exist_ok=True)
        return ["ruby", path]
    if path.suffix == ".java":
        return ["java", "--class-path", install_java(path.with_name("pom.xml")), path]
    if kind != "test":
        run("Go", ["go", "build", "-o", INSTALLED / path.stem, path.name], cwd=path.parent)
        return [INSTALLED / path.stem]
    binary = INSTALLED / "go.test"
    run("Go", ["go", "test", "-c", "-o", binary, "."], cwd=path.parent)
    return [binary, "-test.run", f"^Test{name.title().replace('_', '')}$"]


def install_uv():
    """uv reads from the head of each Python program which packages it needs."""
    folder = INSTALLED / "python"
    if not (folder / "bin" / "uv").exists():
        run("uv", [sys.executable, "-m", "venv", folder])
        run("uv", [folder / "bin" / "pip", "install", "--quiet", "uv"])
    return folder / "bin" / "uv"


def install_node(package):
    folder = INSTALLED / "node"
    done = folder / "done.json"
    if done.exists() and done.read_text() == package.read_text():
        return
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    shutil.copy(package, folder)
    run("Node", ["npm", "install", "--silent", "--no-audit", "--no-fund"], cwd=folder)
    shutil.copy(package, done)


def install_java(pom: Path) -> str:
    """Returns the class path."""
    listed = INSTALLED / "java" / "class-path"
    if not listed.exists() or listed.stat().st_mtime < pom.stat().st_mtime:
        listed.unlink(missing_ok=True)
        goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath"
        folders = [f"-Dmaven.repo.local={listed.with_name('repository')}", f"-Dmdep.outputFile={listed}"]
        run("Java", ["mvn", "--quiet", "--batch-mode", "--file", pom, *folders, goal])
    return listed.read_text()


def run(what, command, **options):
    INSTALLED.mkdir(parents=True, exist_ok=True)
    if subprocess.run(command, env=ENVIRONMENT, **options).returncode:
        sys.exit(f"could not install what {what} needs")


def start(command, endpoints, **options):
    """Starts a program in a session of its own. It finds the endpoints in its environment."""
    urls = [endpoint if "://" in endpoint else f"redis://{endpoint}" for endpoint in endpoints]
    environment = {**ENVIRONMENT, "ENDPOINT": urls[0], "OTHER_ENDPOINT": urls[-1]}
    return subprocess.Popen(command, env=environment, start_new_session=True, **options)


def end(process):
    """Ends a program and all that it has started."""
    if process.poll() is None:
        process.terminate()
        try:
            process.wait(5)
        except subprocess.TimeoutExpired:
            pass
    subprocess.run(["pkill", "-KILL", "--session", str(process.pid)])
    process.wait()


# So that `finally` runs.
signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended"))
