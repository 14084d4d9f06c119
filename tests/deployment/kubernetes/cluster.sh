#!/usr/bin/env bash
# A real Kubernetes on one machine, without a registry. It needs root, gcc, openssl, micromamba, containerd, runc and iptables.
#
#   cluster.sh up MACHINES IMAGES.tar    the archive is from `docker save`; the first start fetches the programs
#   cluster.sh in COMMAND...             runs a command in the cluster's network, with kubectl and the cluster's DNS
#   cluster.sh down
#
# It lives in network, mount and PID namespaces of its own, with no route out, so the machine's Docker, containerd, firewall
# and sysctls are not touched. Only the cgroup jumpgate-kubernetes is shared; `down` removes it. Its files are in
# target/kubernetes, or in KUBERNETES_FOLDER.
set -euo pipefail
self=$(readlink -f "${BASH_SOURCE[0]}")
export KUBERNETES_FOLDER=${KUBERNETES_FOLDER:-${self%/tests/*}/target/kubernetes}
state=$KUBERNETES_FOLDER/state cgroup=jumpgate-kubernetes api=10.99.0.1
export PATH=$KUBERNETES_FOLDER/k8s/bin:$PATH KUBECONFIG=$state/admin.conf

hierarchies() { awk '$3 ~ /^cgroup2?$/ {print $2}' /proc/mounts; }

fetch() {
    mkdir -p "$KUBERNETES_FOLDER"
    cd "$KUBERNETES_FOLDER"
    [ -d k8s ] || micromamba create -y -q -p "$PWD/k8s" -c conda-forge --override-channels \
        'kubernetes-server=1.34' 'kubernetes-client=1.34' etcd coredns
    [ -d cni ] || { apt-get download -qq containernetworking-plugins && dpkg-deb -x containernetworking-plugins_*.deb cni; }
}

# The image that holds a pod's namespaces, in the format of `docker save`.
make_pause_image() {
    mkdir -p pause/root
    gcc -static -Os -x c -o pause/root/pause - <<'END'
#include <signal.h>
#include <unistd.h>
static void end(int signal) { _exit(0); }
int main() { signal(SIGTERM, end); signal(SIGINT, end); signal(SIGCHLD, SIG_IGN); for (;;) pause(); }
END
    tar -C pause/root -cf pause/layer.tar pause
    cat >pause/config.json <<END
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "config": {"User": "65535:65535", "Entrypoint": ["/pause"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <pause/layer.tar | cut -c-64)"]}}
END
    echo '[{"Config": "config.json", "RepoTags": ["localhost/pause:1"], "Layers": ["layer.tar"]}]' >pause/manifest.json
    tar -C pause -cf pause.tar manifest.json config.json layer.tar
}

# One certificate for the API server, which is its own authority, and one token for all of its own clients.
make_credentials() {
    local token new=(openssl req -x509 -newkey rsa:2048 -nodes -days 2)
    "${new[@]}" -keyout key.pem -out cert.pem -subj /CN=kubernetes -addext "subjectAltName=IP:$api,IP:10.96.0.1" 2>/dev/null
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >tokens.csv
    kubectl config set-cluster drill --server "https://$api:6443" --certificate-authority "$state/cert.pem"
    kubectl config set-credentials admin --token "$token"
    kubectl config set-context drill --cluster drill --user admin
    kubectl config use-context drill
}

up() {
    local machines=$1 images hierarchy group
    images=$(readlink -f "$2")
    [ ! -e "$state/pid" ] || { echo "it is up already; cluster.sh down ends it" >&2; exit 1; }
    fetch
    rm -rf "$state"
    mkdir -p "$state/log"
    cd "$state"
    cp "$images" images.tar
    make_pause_image
    make_credentials >/dev/null
    for hierarchy in $(hierarchies); do
        for group in $cgroup $(seq -f "$cgroup/m%g" "$machines"); do
            mkdir -p "$hierarchy/$group"
            [ -f "$hierarchy/cpuset.mems" ] || continue
            cat "$hierarchy/cpuset.cpus" >"$hierarchy/$group/cpuset.cpus"
            cat "$hierarchy/cpuset.mems" >"$hierarchy/$group/cpuset.mems"
        done
    done
    setsid unshare --net --pid --mount --fork --kill-child --mount-proc bash "$self" control "$machines" >log/control.log 2>&1 </dev/null &
    echo $! >pid
    for _ in $(seq 150); do
        sleep 2
        if [ "$(bash "$self" in kubectl get nodes --no-headers 2>/dev/null | grep -c ' Ready')" = "$machines" ]; then return; fi
    done
    echo "the machines aren't ready; see $state/log" >&2
    exit 1
}

start_name_server() {
    cat >Corefile <<END
cluster.local:53 {
    bind $api
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG drill
        ttl 30
    }
}
.:53 {
    bind $api
    template ANY ANY . {
        rcode NXDOMAIN
    }
}
END
    coredns -conf Corefile >log/coredns.log 2>&1 &
}

# The first process of the cluster's namespaces.
control() {
    local i
    mount -t tmpfs tmpfs /run
    printf 'nameserver %s\nsearch default.svc.cluster.local svc.cluster.local cluster.local\n' $api >resolv.conf
    mount --bind resolv.conf /etc/resolv.conf
    ip link set lo up
    ip link add lan type bridge
    ip addr add $api/24 dev lan
    ip link set lan up
    sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=0 net.ipv4.conf.{all,lan}.send_redirects=0
    etcd --data-dir /run/etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 >log/etcd.log 2>&1 &
    kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $api --bind-address $api \
        --service-cluster-ip-range 10.96.0.0/16 --tls-cert-file cert.pem --tls-private-key-file key.pem \
        --token-auth-file tokens.csv --authorization-mode RBAC --kubelet-preferred-address-types InternalIP \
        --service-account-key-file cert.pem --service-account-signing-key-file key.pem \
        --service-account-issuer https://$api:6443 >log/apiserver.log 2>&1 &
    until kubectl get --raw /readyz >/dev/null 2>&1; do sleep 1; done
    kube-controller-manager --kubeconfig admin.conf --leader-elect=false --secure-port 0 --root-ca-file cert.pem \
        --service-account-private-key-file key.pem --flex-volume-plugin-dir "$state/flex" >log/controller.log 2>&1 &
    kube-scheduler --kubeconfig admin.conf --leader-elect=false --secure-port 0 >log/scheduler.log 2>&1 &
    start_name_server
    for i in $(seq "$1"); do
        ip netns add "m$i"
        ip link add "m$i" type veth peer name eth0 netns "m$i"
        ip link set "m$i" master lan up
        ip route add "10.244.$i.0/24" via "10.99.0.1$i"
        nsenter --net="/run/netns/m$i" unshare --mount --uts --pid --fork --kill-child --mount-proc \
            bash "$self" machine "$i" >"log/m$i.log" 2>&1 &
    done
    ip route add 10.96.0.0/16 via 10.99.0.11
    wait
}

start_containerd() {
    cat >cni/10.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
 "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.$1.0/24"}}]}
END
    cat >containerd.toml <<END
version = 2
root = "/var/lib/containerd"
state = "/run/containerd"
[plugins."io.containerd.internal.v1.opt"]
path = "$PWD/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "$KUBERNETES_FOLDER/cni/usr/lib/cni"
conf_dir = "$PWD/cni"
END
    containerd -c containerd.toml >"$state/log/m$1-containerd.log" 2>&1 &
    until ctr version >/dev/null 2>&1; do sleep 1; done
    ctr -n k8s.io images import "$state/pause.tar"
    ctr -n k8s.io images import "$state/images.tar"
}

# The first process of one machine.
machine() {
    local i=$1 pair name
    mkdir -p "m$i"/{lib,log,cni,sys}
    cd "m$i"
    hostname "m$i"
    ip link set lo up
    ip addr add "10.99.0.1$i/24" dev eth0
    ip link set eth0 up
    ip route add default via $api
    sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.{all,eth0}.rp_filter=0
    # A connection that a dead pod hasn't answered would tie its source port to that pod for two minutes. The drill's clients
    # come back to their ports after one, so a step's fault would fail a connection in a later step.
    sysctl -qw net.netfilter.nf_conntrack_tcp_timeout_syn_sent=5
    mount -t tmpfs tmpfs /run
    mount --bind lib /var/lib
    mount --bind log /var/log
    # The kubelet would set these for the whole machine. It gets files of its own instead.
    for pair in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1,keys/root_max{keys=1000000,bytes=25000000}}; do
        name=${pair%=*}
        echo "${pair#*=}" >"sys/${name##*/}"
        if [ -e "/proc/sys/$name" ]; then mount --bind "sys/${name##*/}" "/proc/sys/$name"; fi
    done
    mount --make-rshared /
    start_containerd "$i"
    echo "nameserver $api" >resolv.conf
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
cgroupRoot: /$cgroup/m$i
clusterDNS: [$api]
clusterDomain: cluster.local
resolvConf: $PWD/resolv.conf
volumePluginDir: $PWD/volume-plugins
protectKernelDefaults: true
oomScoreAdj: 0
failSwapOn: false
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100
END
    kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip "10.99.0.1$i" --housekeeping-interval 60s \
        >"$state/log/m$i-kubelet.log" 2>&1 &
    kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr 10.244.0.0/16 --oom-score-adj 0 --conntrack-max-per-core 0 \
        --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 >"$state/log/m$i-proxy.log" 2>&1 &
    wait
}

down() {
    local hierarchy
    if [ -e "$state/pid" ]; then
        # After a reboot, another process may have that number.
        if grep -qsF "$self" "/proc/$(cat "$state/pid")/cmdline"; then kill -9 "$(cat "$state/pid")"; fi
        rm "$state/pid"
        sleep 5
    fi
    for hierarchy in $(hierarchies); do
        if [ -d "$hierarchy/$cgroup" ]; then find "$hierarchy/$cgroup" -depth -type d -exec rmdir {} +; fi
    done
}

case "${1:-}" in
    up) up "$2" "$3" ;;
    in)
        unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
        first=$(pgrep -P "$(cat "$state/pid")")
        exec nsenter --target "$first" --net --mount --pid --wd="$PWD" "${@:2}"
        ;;
    down) down ;;
    control | machine)
        unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
        "$1" "$2"
        ;;
    *) sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$self"; exit 2 ;;
esac
