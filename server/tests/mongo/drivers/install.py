"""Installs the clients under .cache/drivers. Each function returns the command that runs one."""

import shutil
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
CACHE = HERE.parents[3] / ".cache/drivers"


def call(*command, cwd=None):
    subprocess.run(command, cwd=cwd, check=True)


def npm(name):
    home = shutil.copytree(HERE / name, CACHE / name, dirs_exist_ok=True)
    call("npm", "install", "--loglevel=error", "--ignore-scripts", "--no-audit", "--no-fund",
         cwd=home)
    return home


def python():
    return [sys.executable, HERE / "python/adapter.py"]


def node():
    return ["node", npm("node") / "adapter.js"]


def mongosh():
    home = npm("mongosh")
    shell = ["env", f"HOME={home}", "MONGOSH_FORCE_DISABLE_TELEMETRY_FOR_TESTING=1"]
    return [*shell, home / "node_modules/.bin/mongosh", "--quiet", "--nodb", home / "adapter.js"]


def go():
    call("go", "build", "-buildvcs=false", "-o", CACHE / "go/adapter", cwd=HERE / "go")
    return [CACHE / "go/adapter"]


def java(main="Adapter"):
    out = CACHE / "java"
    shutil.rmtree(out / "dependency", ignore_errors=True)
    call("mvn", "-q", "-B", f"-Dout={out}", "compile", "dependency:copy-dependencies",
         cwd=HERE / "java")
    options = ["-XX:TieredStopAtLevel=1", "-Dfile.encoding=UTF-8"]
    return ["java", *options, "-cp", f"{out}/classes:{out}/dependency/*", main]


def rust():
    call("cargo", "build", "--quiet", "--locked", "--target-dir", CACHE / "rust", cwd=HERE / "rust")
    return [CACHE / "rust/debug/adapter"]


def tool(name):
    """One of MongoDB's database tools, from the PATH or else from conda-forge."""
    path = Path(shutil.which(name) or CACHE / "tools/bin" / name)
    if not path.exists():
        call("micromamba", "create", "-qy", "-p", CACHE / "tools", "-c", "conda-forge",
             "mongo-tools=100.13.0")
    return [path]


DRIVERS = {driver.__name__: driver for driver in [python, node, mongosh, go, java, rust]}
