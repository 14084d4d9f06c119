#!/usr/bin/env bash
# Checks the files in deploy, the Compose file, the example for nginx and all shell scripts:
# `tests/deployment/check.sh [--install]`. Each tool first has to refuse a broken copy. A missing tool is a failure.
#
# | what | tool | where it comes from |
# |---|---|---|
# | the scripts | shellcheck | Debian's package |
# | docker-compose.yml | docker compose and docker-compose, as far as installed | Debian's packages |
# | the Helm chart, and that kubernetes.yaml is generated from it | helm | conda-forge's package kubernetes-helm |
# | kubernetes.yaml, and what the chart renders | kubernetes-validate, with the schemas of Kubernetes | PyPI |
# | the resources of the chart's pods, and its check of settings | kubernetes/rendered.py | it uses the YAML library of kubernetes-validate |
# | the cluster.toml in it | jumpgate on the path, or JUMPGATE=path | cargo build |
# | the chart's labeller | kubernetes/labeller.py, with mocks | it is left out without the right to a mount namespace |
# | alerts.yaml | promtool, which also runs alerts.test.yaml | Debian's package prometheus |
# | the example in docs/operating/proxies.md | nginx -t | Debian's package nginx |
# | the units of systemd | systemd-analyze verify | systemd |
#
#   --install   installs kubernetes-validate in a virtual environment below target/
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

case "${1:-}" in
    "") ;;
    --install)
        python3 -m venv target/kubernetes-validate
        target/kubernetes-validate/bin/pip install -q --disable-pip-version-check kubernetes-validate==1.37.0
        ;;
    --help) sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' tests/deployment/check.sh; exit ;;
    *) echo "usage: tests/deployment/check.sh [--install]" >&2; exit 2 ;;
esac
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export PATH="$PWD/target/kubernetes-validate/bin:$PATH"
program=${JUMPGATE:-$(command -v jumpgate || true)}
failed=0

missing() {
    echo "NOT CHECKED: $1"
    failed=1
}

# good WHAT COMMAND...: the command has to succeed.
good() {
    local what=$1
    shift
    if "$@" >"$work/output" 2>&1; then
        echo "good: $what"
    else
        echo "WRONG: $what"
        cat "$work/output"
        failed=1
    fi
}

# refuses WHAT COMMAND...: the command has to fail for a broken copy.
refuses() {
    local what=$1
    shift
    if "$@" >"$work/output" 2>&1; then
        echo "WRONG: a broken copy passes as $what"
        failed=1
    fi
}

# broken FILE EXPRESSION: a copy of a file that sed has changed, and its path.
broken() {
    local copy=$work/broken/${1##*/}
    mkdir -p "$work/broken"
    sed "$2" "$1" >"$copy"
    if cmp -s "$1" "$copy"; then
        echo "$2 changes nothing in $1" >&2
        return 1
    fi
    echo "$copy"
}

scripts() { shellcheck --severity=warning --external-sources --source-path=SCRIPTDIR "$@"; }
if command -v shellcheck >/dev/null; then
    copy=$(broken deploy/base-images.sh 's/^tag=/tug=/')
    refuses "a script" scripts "$copy"
    mapfile -t of_ci < <(grep -l '^#!/usr/bin/env bash' .ci/*)
    mapfile -t others < <(find benches deploy docs tests -name '*.sh')
    good "scripts, by shellcheck" scripts "${of_ci[@]}" "${others[@]}"
else
    missing "scripts, because shellcheck isn't there"
fi

for compose in "docker compose" docker-compose; do
    read -ra compose <<<"$compose"
    if "${compose[@]}" version >/dev/null 2>&1; then
        copy=$(broken docker-compose.yml 's/depends_on:/depend_on:/')
        refuses "a Compose file" "${compose[@]}" -f "$copy" config -q
        good "docker-compose.yml, by ${compose[*]} $("${compose[@]}" version --short)" "${compose[@]}" config -q
        has_compose=yes
    fi
done
[ -n "${has_compose:-}" ] || missing "docker-compose.yml, because Compose isn't there"

chart() { helm template store deploy/helm --namespace shop --kube-version 1.34.0 "$@"; }
is_generated() { bash deploy/manifest.sh | diff "$1" -; }
renders() { chart --set "$2" >"$work/rendered.yaml" && grep -F -- "$1" "$work/rendered.yaml"; }
all_on=tls.enabled=true,journal.enabled=true,backup.enabled=true,metrics.dashboard=true,spread.machines=required,spread.zones=required
all_on+=',imagePullSecrets={registry},nodeSelector.disk=fast,tolerations[0].operator=Exists,podAnnotations.team=shop'
all_on+=,podLabels.team=shop,priorityClassName=high,resources.limits.cpu=2,service.type=NodePort,service.annotations.team=shop
all_on+=',podSecurityContext.fsGroup=7,securityContext.runAsUser=7,extraEnv[0].name=TZ,extraEnv[0].value=UTC,backup.then=rclone'
all_on+=',extraVolumes[0].name=own,extraVolumes[0].emptyDir.medium=Memory,extraVolumeMounts[0].name=own,extraVolumeMounts[0].mountPath=/own'
helpers=zones.enabled=true,primaryService.enabled=true
all_on+=,$helpers,primaryService.database=2,tls.clientCertificates=required
has_no_fixed_user() { chart --api-versions security.openshift.io/v1 --set backup.enabled=true >"$work/rendered.yaml" && ! grep 65532 "$work/rendered.yaml"; }
has_no_fixed_limit() { chart --set memory=6Gi >"$work/rendered.yaml" && ! grep LIMITS_MEMORY "$work/rendered.yaml"; }
pods_with() { chart --show-only templates/nodes.yaml --set "$1"; }
# keeps_pods VALUES SETTING: ends with 0 if the setting leaves the pods as they are, with 1 if it changes them, and with 2
# if the chart renders nothing.
keeps_pods() {
    pods_with "$1,nodes=3" >"$work/before.yaml" && pods_with "$1,settings.$2" >"$work/after.yaml" || return 2
    diff "$work/before.yaml" "$work/after.yaml"
}
replaces_pods() { keeps_pods "$@"; [ $? = 1 ]; }
asks_for_nothing_new() { chart >"$work/rendered.yaml" && ! grep -E 'ClusterRole|initContainers|store-primary|name: store-nodes, namespace' "$work/rendered.yaml"; }
# The node's container is the last one, and the volumes follow it.
keeps_token_from_node() {
    pods_with "$helpers" >"$work/rendered.yaml" && grep -F 'automountServiceAccountToken: false' "$work/rendered.yaml" &&
        grep -F 'name: account' "$work/rendered.yaml" &&
        sed -n '/^      containers:/,/^      volumes:/p' "$work/rendered.yaml" >"$work/node.yaml" &&
        grep -F 'readinessProbe:' "$work/node.yaml" && ! grep -F 'name: account' "$work/node.yaml"
}
# kubernetes-validate doesn't know the kinds of the Prometheus Operator.
operator=metrics.podMonitor=true,metrics.alerts=true
if command -v helm >/dev/null; then
    for wrong in nodes=2 node=5 memory=1GB journal.enable=true spread.machines=always primaryService.database=16 \
        settings.JUMPGATE_REDIS_PRIMARY=store-3 settings.JUMPGATE_DATABASE_1_PRIMARY=n1 zones.enabled=true,image=jumpgate:0.5.0 \
        volumes=yes memory=8Gi journal.sync=always journal.enabled=true,journal.sync=always,image=jumpgate:0.6.0 \
        tls.clientCertificates=required tls.enabled=true,tls.clientCertificates=required,image=jumpgate:0.6.0; do
        refuses "values of the chart ($wrong)" chart --set "$wrong"
    done
    good "the chart, by helm lint" helm lint --strict deploy/helm --kube-version 1.34.0
    good "the chart with all parts, by helm lint" helm lint --strict deploy/helm --kube-version 1.34.0 --set "$all_on,$operator"
    good "the chart lets writes wait for disks" renders '{name: JUMPGATE_CLUSTER_SYNC, value: "always"}' journal.enabled=true,journal.sync=always
    fixed_limit='{name: JUMPGATE_LIMITS_MEMORY, value: "3257MiB"}'
    good "the chart gives 0.5.0 40 % of a large container" renders "$fixed_limit" image=jumpgate:0.5.0,memory=8Gi,journal.size=8Gi
    good "resources override the chart's memory" renders "$fixed_limit" image=jumpgate:0.5.0,resources.limits.memory=8Gi,journal.size=8Gi
    good "the chart lets this release size itself" has_no_fixed_limit
    good "the chart keeps its pods for another limit" keeps_pods image=jumpgate JUMPGATE_DATABASE_0_MEMORY=1GiB
    good "the chart writes that limit into the file" renders '[database.0]' settings.JUMPGATE_DATABASE_0_MEMORY=1GiB
    good "the chart replaces its pods for other threads" replaces_pods image=jumpgate JUMPGATE_LIMITS_THREADS=2
    good "the chart replaces pods of 0.5.0 for another limit" replaces_pods image=jumpgate:0.5.0 JUMPGATE_DATABASE_0_MEMORY=1GiB
    good "the chart keeps its pods for another primary" keeps_pods "$helpers" JUMPGATE_REDIS_PRIMARY=store-2
    good "the chart keeps its pods for a database's primary" keeps_pods "$helpers" JUMPGATE_DATABASE_15_PRIMARY=store-0
    good "the chart writes that primary into the file" renders 'primary = "store-2"' settings.JUMPGATE_REDIS_PRIMARY=store-2
    good "zones and the primary's service are off by default" asks_for_nothing_new
    good "the node's container gets no token of Kubernetes" keeps_token_from_node
    good "a low limit lowers the request for processor time" renders '"requests":{"cpu":"100m"' resources.limits.cpu=100m
    good "a high limit leaves that request" renders '"requests":{"cpu":"250m"' resources.limits.cpu=2
    good "the chart fixes the user elsewhere" renders 65532 backup.enabled=true
    good "the chart leaves the user to OpenShift" has_no_fixed_user
    good "the chart's alerts name the job of its PodMonitor" renders 'up{job="shop/store"} == 0' "$operator"
    copy=$(broken deploy/kubernetes.yaml 's/replicas: 5/replicas: 3/')
    refuses "the chart's manifest" is_generated "$copy"
    good "kubernetes.yaml is what deploy/manifest.sh prints" is_generated deploy/kubernetes.yaml
else
    missing "the chart, because helm isn't there"
fi

valid_chart() { chart "$@" >"$work/rendered.yaml" && kubernetes-validate --strict "$work/rendered.yaml"; }
if command -v kubernetes-validate >/dev/null; then
    copy=$(broken deploy/kubernetes.yaml 's/replicas: 5/replicas: five/')
    refuses "manifests" kubernetes-validate --strict "$copy"
    copy=$(broken deploy/kubernetes.yaml 's/readinessProbe:/readyProbe:/')
    refuses "manifests" kubernetes-validate --strict "$copy"
    good "kubernetes.yaml, by kubernetes-validate" kubernetes-validate --strict deploy/kubernetes.yaml
    good "the chart, by kubernetes-validate" valid_chart
    good "the chart with all parts, by kubernetes-validate" valid_chart --set "$all_on"
    good "the chart without tokens, by kubernetes-validate" valid_chart --set auth.enabled=false,backup.enabled=true
    good "the chart's pods, by kubernetes/rendered.py" python3 -B -m tests.deployment.kubernetes.rendered "$program"
else
    missing "kubernetes.yaml, because kubernetes-validate isn't there (--install gets it)"
fi

# Runs the tests of the alerts with the rules in a file.
alerts() {
    install -D "$1" "$work/deploy/alerts.yaml"
    install -D -t "$work/tests/deployment" tests/deployment/alerts.test.yaml
    promtool test rules "$work/tests/deployment/alerts.test.yaml"
}
if command -v promtool >/dev/null; then
    copy=$(broken deploy/alerts.yaml 's/^\( *expr: sum by (job) (up.*\) == 0/\1 == 1/')
    refuses "alerts" alerts "$copy"
    good "alerts.yaml, by promtool" alerts deploy/alerts.yaml
else
    missing "alerts.yaml, because promtool isn't there"
fi

# nginx -t resolves hosts, reads certificates and binds ports, so the example gets local ones. It starts no server.
nginx_example() {
    local kind
    {
        echo "pid $work/nginx.pid; events {} http { access_log off;"
        for kind in client_body proxy fastcgi uwsgi scgi; do echo "${kind}_temp_path $work/$kind;"; done
        sed -e '1,/^```nginx/d' -e '/^```/,$d' -e 's/server n\([0-9]\):/server 127.0.0.\1:/' \
            -e "s|/etc/nginx/|$work/|" -e "s|listen 443|listen unix:$work/nginx.sock|" "$1"
        echo "}"
    } >"$work/nginx.conf"
    nginx -t -e stderr -p "$work" -c "$work/nginx.conf"
}
if command -v nginx >/dev/null && command -v openssl >/dev/null; then
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=store.example.com \
        -keyout "$work/store.key" -out "$work/store.pem" 2>/dev/null
    copy=$(broken docs/operating/proxies.md '/ssl_certificate/d')
    refuses "an example for nginx" nginx_example "$copy"
    good "the example in docs/operating/proxies.md, by nginx" nginx_example docs/operating/proxies.md
else
    missing "the example for nginx, because nginx or openssl isn't there"
fi

# A configuration that can be read is refused for the node's id alone.
configuration() {
    "$program" serve --config "$1" --node none >"$work/said" 2>&1 || true
    cat "$work/said"
    grep -q 'there is no node "none"; the nodes are jumpgate-0, jumpgate-1, jumpgate-2, jumpgate-3, jumpgate-4$' "$work/said"
}
if [ -n "$program" ]; then
    awk '/^  cluster.toml: \|/ { inside = 1; next } /^---/ { inside = 0 } inside { sub(/^    /, ""); print }' \
        deploy/kubernetes.yaml >"$work/cluster.toml"
    copy=$(broken "$work/cluster.toml" 's/^pulse/pulze/')
    refuses "a configuration" configuration "$copy"
    good "the cluster.toml in kubernetes.yaml, by jumpgate" configuration "$work/cluster.toml"
else
    missing "the cluster.toml in kubernetes.yaml, because jumpgate isn't there"
fi

if [ -n "$program" ]; then
    status=0
    python3 -B -m tests.deployment.kubernetes.labeller "$program" >"$work/said" 2>&1 || status=$?
    case $status in
        0) echo "good: the labeller, by kubernetes/labeller.py" ;;
        3) echo "left out: the labeller, because this machine allows no mount namespace" ;;
        *) echo "WRONG: the labeller" && cat "$work/said" && failed=1 ;;
    esac
fi

# Some of what it finds it only says, so that it must say nothing. The program needn't be installed here.
unit() {
    local name=${1##*/}
    sed 's|=/usr/local/bin/jumpgate|=/bin/true|' "$1" >"$work/$name"
    systemd-analyze verify --man=no "$work/$name" >"$work/said" 2>&1 || { cat "$work/said"; return 1; }
    grep -F "$name" "$work/said" && return 1
    return 0
}
if command -v systemd-analyze >/dev/null; then
    copy=$(broken deploy/jumpgate.service 's/^RestartSec=1s/RestartSecs=1s/')
    refuses "a unit" unit "$copy"
    copy=$(broken deploy/jumpgate.service 's/^MemoryMax=5200M/MemoryMax=much/')
    refuses "a unit" unit "$copy"
    for name in jumpgate.service jumpgate-backup.service jumpgate-backup.timer; do
        good "$name, by systemd-analyze" unit "deploy/$name"
    done
else
    missing "the units of systemd, because systemd-analyze isn't there"
fi

exit "$failed"
