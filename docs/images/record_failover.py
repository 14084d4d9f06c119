"""Runs the commands below against three real nodes, and writes them with their output as README's animation.

python3 -m docs.images.record_failover JUMPGATE > docs/images/failover.svg
"""

import html
import os
import subprocess
import sys
import tempfile

from tests.harness.cluster import Cluster

JOBS = 20_000
SCRIPT = [
    (f"seq {JOBS} | sed 's/^/LPUSH jobs /' | redis-cli -p $PORT > replies &", "push jobs, one by one"),
    ("sleep 0.5; redis-cli -p $PORT LLEN jobs; kill -9 $PRIMARY", "kill the node that leads the queue"),
    ("wait; grep -c '^[0-9]' replies", "every push was acknowledged"),
    ("redis-cli -p $PORT LRANGE jobs 0 -1 | sort -n | uniq -u | wc -l", "and every job is there once"),
]
ROW, SECONDS_PER_ROW, PAUSE_SECONDS = 22, 1.2, 6


def record(program: str) -> list[str]:
    """Each command's output. The client is connected to another node than the primary."""
    with tempfile.TemporaryDirectory() as work, Cluster(program, work) as cluster:
        primary = cluster.primary()
        variables = {"PRIMARY": str(cluster.nodes[primary].pid), "PORT": str(cluster.standalone_port(primary % 3 + 1))}
        script = "\necho ---\n".join(command for command, _ in SCRIPT)
        said = subprocess.check_output(["bash", "-c", script], cwd=work, env={**os.environ, **variables}, text=True)
    outputs = [part.strip() for part in said.split("---")]
    if not 0 < int(outputs[1]) < JOBS or outputs[2:] != [str(JOBS)] * 2:
        sys.exit(f"the commands have not done what their comments say: {outputs}")
    return outputs


def draw(outputs: list[str]) -> None:
    rows = []
    for (command, comment), output in zip(SCRIPT, outputs, strict=False):
        rows.append(
            f'<tspan fill="#7ee787">$ </tspan>{html.escape(command)}<tspan x="610" fill="#9198a1"># {comment}</tspan>'
        )
        rows += [f'<tspan fill="#79c0ff">{output}</tspan>'] * bool(output)
    seconds, height = len(rows) * SECONDS_PER_ROW + PAUSE_SECONDS, ROW * (len(rows) + 1)
    print(
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 920 {height}" '
        'font-family="monospace" font-size="13" fill="#e6edf3">'
    )
    print(f'<rect width="920" height="{height}" rx="6" fill="#0d1117"/>')
    for nth, row in enumerate(rows):
        times = f'keyTimes="0;{nth * SECONDS_PER_ROW / seconds:.3f}" dur="{seconds:g}s"'
        appears = (
            f'<animate attributeName="opacity" values="0;1" calcMode="discrete" {times} repeatCount="indefinite"/>'
        )
        print(f'<text x="14" y="{ROW * (nth + 1) + 4}">{row}{appears}</text>')
    print("</svg>")


if __name__ == "__main__":
    draw(record(sys.argv[1]))
