"""Makes tokens and certificates."""

import pathlib

from tests.harness.processes import execute


def make_token(program: str, file: str | pathlib.Path, name: str, *options: object) -> str:
    """Adds a token to `file`, and returns it. `options` are those of `jumpgate token`, such as `--role`."""
    return execute(program, "token", "--name", name, "--file", file, *options).stdout.strip()


def certificates(folder: str | pathlib.Path) -> list[str]:
    """Makes three files in `folder`, and returns their paths: an authority, a certificate for 127.0.0.1, its key."""
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    leaf = ["-CA", "ca.pem", "-CAkey", "ca.key"]
    leaf += ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    for name, options in (("ca", []), ("leaf", leaf)):
        execute(*new, "-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.pem", *options, cwd=folder)
    return [f"{folder}/{name}" for name in ("ca.pem", "leaf.pem", "leaf.key")]
