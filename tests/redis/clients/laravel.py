"""Runs laravel.php against a real redis-server, and then at a cluster's standalone port.

python3 -m tests.redis.clients.laravel JUMPGATE
"""

import pathlib
import subprocess
import sys

from tests.harness.real_redis import side_by_side

with side_by_side(sys.argv[1]) as (real, cluster):
    for port in (real.port, cluster.standalone_port(1)):
        subprocess.run(["php", pathlib.Path(__file__).with_suffix(".php"), str(port)], check=True)
