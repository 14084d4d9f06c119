#!/usr/bin/env bash
# Prints what the Helm chart gives for `kubectl apply`: `deploy/manifest.sh > deploy/kubernetes.yaml`. Further arguments go to
# `helm template`, such as `--namespace shop --set journal.enabled=true`.
set -euo pipefail
if [ "${1:-}" = --help ]; then
    sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "${BASH_SOURCE[0]}"
    exit
fi

# Running clusters have these values, and applying the file must not change them.
values=nodes=5,memory=5200Mi,cpu=1,spread.machines=required,existingSecret=jumpgate-secret,auth.existingSecret=jumpgate-auth,imagePullPolicy=
manifest=$(helm template jumpgate "$(dirname "${BASH_SOURCE[0]}")/helm" --namespace default --kube-version 1.34.0 \
    --set "plainManifest=true,$values" "$@")

cat <<'END'
# Five nodes on Kubernetes: `kubectl apply -f deploy/kubernetes.yaml`. deploy/manifest.sh generates this file from the Helm
# chart, which also scales by itself (docs/operating/kubernetes.md). Three things have to exist first:
#
#   the image     push it to your registry and write its name below
#   the secret    jumpgate secret secret && kubectl create secret generic jumpgate-secret --from-file=secret
#   the tokens    jumpgate token --name operator --role admin --file tokens > admin-token
#                 jumpgate token --name app --role write --file tokens > password
#                 kubectl create secret generic jumpgate-auth --from-file=tokens --from-file=admin-token --from-file=password
#
# Clients need a token, such as the one in `password`. If yours run without, give it to them before you apply this file.
#
# In another namespace than `default`, replace that name in `hosts`. Each pod needs its own machine. With fewer than
# five machines some pods stay pending, and the cluster is never founded. Each pod gets a volume of the default StorageClass.
# Kubernetes refuses this file for a StatefulSet that runs without volumes: see docs/reference/helm-chart.md, "Without Helm".
#
# Nodes have the names of their pods. A deleted or moved pod returns empty under its old name, and the others fill it.
# If all pods are stopped at once, they keep their data on the volumes; if all die at once, it is lost.
# `kubectl rollout restart statefulset jumpgate` restarts one by one, and waits until each has its copies.
#
# Redis clients find one Redis server at jumpgate:6380, a Sentinel at jumpgate:26379 and a Redis Cluster at jumpgate:6379.
# The last two send them on to jumpgate-N.jumpgate-nodes, which resolves only in this namespace. For clients in others,
# give each [[node]] an `advertise` with its full name.
END
# Releases of Helm differ in their empty lines.
sed -e '1d; /^# Source: /d; /^$/d; s/^ *$//' -e "s/image: jumpgate$/& # your registry's name of it/" <<<"$manifest"
