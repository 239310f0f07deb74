#!/usr/bin/env bash
#   tests/kubernetes/local.sh IMAGE[,IMAGE...] COMMAND...
#
# Runs a command beside a new Kubernetes of one machine, with KUBECONFIG set, and returns its
# status. The images are copied from the Docker engine, so no registry is needed. Needs root.
#
# Everything runs in new network, mount and process namespaces. So the cluster reaches no other
# machine, changes no firewall rule of this one, and ends with the command. It does not enforce
# network policies.
#
# On the path: conda-forge's kubernetes-server, kubernetes-client and coredns, and Debian's
# etcd-server, containerd, containernetworking-plugins, conntrack, iptables, iproute2 and openssl.
set -euo pipefail

machine=192.168.240.1 pods=192.168.241.0/24 services=192.168.242.0/24
volumes=100

# Outside: prepares a directory, and shows the logs in it if the command fails.
if [ $$ -ne 1 ]; then
    state=$(mktemp -d -t kvs-kubernetes.XXXXXX)
    trap 'rm -rf "$state"' EXIT
    IFS=, read -ra images <<<"$1"
    # Each pod needs a container that only holds its namespaces.
    holder=$(docker create "${images[0]}")
    sandbox=$(docker commit --change 'ENTRYPOINT ["sleep", "infinity"]' --change 'CMD []' "$holder")
    docker rm --volumes "$holder" >/dev/null
    docker tag "$sandbox" "kvs-sandbox:$$"
    docker save --output "$state/images.tar" "${images[@]}" "kvs-sandbox:$$"
    docker rmi "kvs-sandbox:$$" >/dev/null
    status=0
    unshare --net --mount --uts --pid --mount-proc --kill-child \
        "$0" "$state" "docker.io/library/kvs-sandbox:$$" "${@:2}" || status=$?
    [ $status -eq 0 ] || tail -n 5 "$state"/*.log >&2
    exit $status
fi
state=$1 sandbox=$2

isolate() {
    hostname machine
    mount --make-rshared /
    # All data is in memory: on a disk that others keep busy, writes would time out.
    mount -t tmpfs tmpfs /run
    # The programs write to fixed paths in /var.
    mkdir /run/var /run/var.work
    mount -t overlay overlay -o lowerdir=/var,upperdir=/run/var,workdir=/run/var.work /var
    # The kubelet would tune the kernel of the whole machine. It gets copies to write to.
    local setting
    for setting in /proc/sys/{vm/{overcommit_memory,panic_on_oom},kernel/{panic*,keys/root_*}}; do
        if [ -f "$setting" ]; then
            cat "$setting" >"/run/${setting##*/}"
            mount --bind "/run/${setting##*/}" "$setting"
        fi
    done
    ip link set lo up
    ip link add uplink up type bridge
    ip address add $machine/24 dev uplink
    ip route add default dev uplink
    echo 1 >/proc/sys/net/ipv4/ip_forward
    unset {http,https}_proxy {HTTP,HTTPS}_PROXY
}

# daemon PROGRAM ARGUMENT...
daemon() {
    (cd "$state" && exec "$@" >"$1.log" 2>&1) &
}

# eventually COMMAND...: repeats it for up to three minutes.
eventually() {
    local until=$((SECONDS + 180))
    until "$@" >"$state/start.log" 2>&1; do
        [ $SECONDS -lt $until ] || return 1
        sleep 0.5
    done
}

start_control_plane() {
    local token
    token=$(openssl rand -hex 32)
    echo "$token,tests,tests,system:masters" >"$state/users.csv"
    openssl genpkey -quiet -algorithm RSA -out "$state/accounts.key"
    daemon etcd --data-dir /run/etcd
    daemon kube-apiserver --advertise-address $machine --cert-dir . --token-auth-file users.csv \
        --etcd-servers http://127.0.0.1:2379 --service-cluster-ip-range $services \
        --service-account-issuer tests --service-account-{signing-key,key}-file=accounts.key \
        --kubelet-preferred-address-types InternalIP
    export KUBECONFIG=$state/kubeconfig
    {
        kubectl config set-cluster local --server https://$machine:6443 \
            --certificate-authority "$state/apiserver.crt"
        kubectl config set-credentials tests --token "$token"
        kubectl config set-context local --cluster local --user tests
        kubectl config use-context local
    } >/dev/null
    eventually kubectl get --raw /readyz
    daemon kube-scheduler --kubeconfig kubeconfig --leader-elect=false
    daemon kube-controller-manager --kubeconfig kubeconfig --leader-elect=false \
        --service-account-private-key-file accounts.key
}

start_runtime() {
    mkdir "$state/cni"
    cat >"$state/cni/pods.conf" <<END
{
  "cniVersion": "0.4.0",
  "name": "pods",
  "type": "ptp",
  "ipam": {"type": "host-local", "subnet": "$pods", "routes": [{"dst": "0.0.0.0/0"}]}
}
END
    cat >"$state/containerd.toml" <<END
version = 2
root = "/run/images"

[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$sandbox"
# A test machine may itself be a container, which allows neither.
restrict_oom_score_adj = true
disable_hugetlb_controller = true

[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "$state/cni"
END
    daemon containerd --config containerd.toml
    eventually ctr --namespace k8s.io images import "$state/images.tar"
}

start_machine() {
    cat >"$state/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
clusterDNS: [$machine]
clusterDomain: cluster.local
resolvConf: ""
authentication:
  anonymous: {enabled: true}
  webhook: {enabled: false}
authorization: {mode: AlwaysAllow}
# The machine has other work: leave its swap, its cgroups and its full disk alone.
failSwapOn: false
cgroupsPerQOS: false
enforceNodeAllocatable: []
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
END
    # As kubeadm has it: for 30 s after a pod has moved, its name may lead to the old address.
    cat >"$state/Corefile" <<END
. {
    bind $machine
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG local
        ttl 30
    }
    cache 30
}
END
    daemon kubelet --config kubelet.yaml --kubeconfig kubeconfig --node-ip $machine
    daemon kube-proxy --kubeconfig kubeconfig --oom-score-adj 0 --conntrack-max-per-core 0 \
        --conntrack-tcp-timeout-{established,close-wait}=0
    daemon coredns
    eventually kubectl wait --for condition=Ready node/machine
}

# Claims without a class bind to these. None is used twice.
add_volumes() {
    local number
    for number in $(seq $volumes); do
        install -d -m 777 "/run/volumes/$number"
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 10Gi}
  hostPath: {path: /run/volumes/$number}
END
    done | kubectl create --filename - >/dev/null
}

isolate
start_control_plane
start_runtime
start_machine
add_volumes
echo "Kubernetes has started in $SECONDS s"
# Not exec: process 1 must reap the orphans of containerd.
"${@:3}"
