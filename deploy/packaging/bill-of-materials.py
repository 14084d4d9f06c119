"""Prints the crates that the program is built from on this machine, as CycloneDX. Run it in the clone's top folder."""

import json
import subprocess

TREE = ["cargo", "tree", "--locked", "--package", "jumpgate", "--edges", "normal,build", "--prefix", "none", "--format", "{p}|{l}"]


def component(line):
    package, licence = line.removesuffix(" (*)").split("|")
    name, version = package.split()[0], package.split()[1].removeprefix("v")
    # Older crates write a slash between licences to choose from.
    licences = [{"expression": " OR ".join(part.strip() for part in licence.split("/"))}] if licence else []
    return {"type": "library", "name": name, "version": version, "purl": f"pkg:cargo/{name}@{version.replace('+', '%2B')}", "licenses": licences}


program, *crates = map(component, filter(None, subprocess.check_output(TREE, text=True).splitlines()))
crates = [crate for _, crate in sorted({crate["purl"]: crate for crate in crates}.items())]
metadata = {"component": {**program, "type": "application"}}
print(json.dumps({"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "metadata": metadata, "components": crates}, indent=1))
