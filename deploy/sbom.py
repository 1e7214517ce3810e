#!/usr/bin/python3
"""Prints a CycloneDX software bill of materials for the `writ` binary: the crates that it is linked with.

The C and C++ libraries that `-sys` crates bundle, such as RocksDB, are listed under those crates' names.
"""

import json
import pathlib
import subprocess
import tomllib

ROOT = pathlib.Path(__file__).resolve().parents[1]


def dependency_tree():
    """Yields the depth, name, version and license of each line of `cargo tree`."""
    command = ["cargo", "tree", "--locked", "--package", "writ", "--edges", "normal,no-proc-macro", "--prefix", "depth",
               "--format", "|{p}|{l}|"]
    for line in subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines():
        depth, package, expression, _ = line.split("|")
        name, version = package.split()[:2]
        # Old crates separate alternatives with a slash.
        yield int(depth), name, version.removeprefix("v"), " OR ".join(part.strip() for part in expression.split("/"))


def main():
    locked = tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]
    checksums = {(package["name"], package["version"]): package.get("checksum") for package in locked}
    components, dependencies, path = {}, {}, []
    for depth, name, version, expression in dependency_tree():
        purl = f"pkg:cargo/{name}@{version.replace('+', '%2B')}"
        component = {"type": "library" if depth else "application", "bom-ref": purl, "name": name, "version": version, "purl": purl}
        if expression:
            component["licenses"] = [{"expression": expression}]
        if checksum := checksums[name, version]:
            component["hashes"] = [{"alg": "SHA-256", "content": checksum}]
        components[purl] = component
        dependencies.setdefault(purl, set())
        path[depth:] = [purl]
        if depth:
            dependencies[path[-2]].add(purl)
    print(json.dumps({
        "bomFormat": "CycloneDX", "specVersion": "1.6", "version": 1,
        "metadata": {"component": components.pop(path[0])},
        "components": [components[purl] for purl in sorted(components)],
        "dependencies": [{"ref": purl, "dependsOn": sorted(used)} for purl, used in sorted(dependencies.items())],
    }, indent=1))


if __name__ == "__main__":
    main()
