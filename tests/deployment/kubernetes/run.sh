#!/usr/bin/env bash
# Takes the Helm chart and deploy/kubernetes.yaml through their life on a real Kubernetes of two machines:
# `tests/deployment/kubernetes/run.sh PROGRAM RELEASED [PART...]`. RELEASED is the program of 9c1e87f8; drill.py lists the parts. It needs
# helm, Docker to make the images, and what cluster.sh needs.
set -euo pipefail
if [ $# -lt 2 ]; then
    sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "${BASH_SOURCE[0]}"
    exit 2
fi
new=$(realpath "$1")
released=$(realpath "$2")
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
here=tests/deployment/kubernetes
images=$(mktemp)
trap 'rm -f "$images"; bash "$here/cluster.sh" down' EXIT

bash deploy/quick-image.sh "$new" jumpgate-drill:new
bash deploy/quick-image.sh "$released" jumpgate-drill:released
docker save jumpgate-drill:new jumpgate-drill:released >"$images"
docker rmi jumpgate-drill:new jumpgate-drill:released >/dev/null
bash "$here/cluster.sh" up 2 "$images"
bash "$here/cluster.sh" in python3 -B -m tests.deployment.kubernetes.drill "${@:3}"
