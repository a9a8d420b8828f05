# Starts etcd, the API server, containerd and a kubelet for kubernetes.py. tests/install/guest runs this.
# shellcheck shell=bash

IMAGE=localhost/ministry-csi:local

start() { systemd-run --quiet --unit "$1" --same-dir --setenv GOGC=400 "/opt/bin/$1" "${@:2}"; }

# One image is the driver, the pods' sandbox and their programs.
containerd_takes_the_image() {
    install -D -t image/bin /bin/busybox
    mkdir image/tmp
    for name in sh sleep mkdir cp cat flock; do ln -s busybox "image/bin/$name"; done
    ldd image/usr/bin/* | grep -o '\s/lib\S*' | sort -u | xargs cp -L --parents -t image
    tar -C image -cf layer.tar .
    cat >config.json <<JSON
{"architecture": "amd64", "os": "linux", "config": {"Cmd": ["sleep", "99999"], "Env": ["PATH=/usr/bin:/bin"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -c 1-64)"]}}
JSON
    printf '[{"Config": "config.json", "RepoTags": ["%s"], "Layers": ["layer.tar"]}]' "$IMAGE" >manifest.json
    printf 'version = 2\n[plugins."io.containerd.grpc.v1.cri"]\nsandbox_image = "%s"\n' "$IMAGE" >/etc/containerd/config.toml
    systemctl start containerd
    tar -c manifest.json config.json layer.tar | ctr -n k8s.io images import -
}

kubernetes_starts() {
    echo 'token,admin,admin,system:masters' >tokens
    cat >kubeconfig <<'YAML'
current-context: guest
contexts: [{name: guest, context: {cluster: guest, user: admin}}]
clusters: [{name: guest, cluster: {server: "https://127.0.0.1:6443", certificate-authority: /opt/server.crt}}]
users: [{name: admin, user: {token: token}}]
YAML
    cat >kubelet.yaml <<'YAML'
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: 127.0.0.1
readOnlyPort: 10255
tlsCertFile: /opt/server.crt
tlsPrivateKeyFile: /opt/server.key
cgroupDriver: cgroupfs
makeIPTablesUtilChains: false
volumeStatsAggPeriod: 5s
YAML
    start etcd --data-dir /run/etcd
    start kube-apiserver --etcd-servers http://127.0.0.1:2379 --token-auth-file tokens --allow-privileged \
        --tls-cert-file server.crt --tls-private-key-file server.key --service-account-issuer guest \
        --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
        --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none \
        --disable-admission-plugins ServiceAccount
    start kubelet --config kubelet.yaml --kubeconfig kubeconfig
}

mount /dev/vdb /opt
cd /opt || exit
mkdir /mnt/other/kubernetes
ministryctl operator join "$(ministryctl invite --operator)" --admin operator
ministryctl client join "$(ministryctl invite --client --path /kubernetes)" --identity client
check containerd_takes_the_image
check kubernetes_starts
python3 -u /host/parts/kubernetes.py "$IMAGE"
