# Makes the guest a node of the cluster. It runs once the credentials are in this directory.
set -e
cd /etc/kubernetes

# Earlier parts may have left teammates and a firewall running.
systemctl stop 'user-1*.slice' docker.socket docker containerd
if grep --quiet ENABLED=yes /etc/ufw/ufw.conf; then ufw disable; fi

# As in most clusters, pods can connect to the LAN, but the LAN reaches only Services.
modprobe --all br_netfilter overlay
sysctl --write net.ipv4.ip_forward=1
iptables --policy FORWARD ACCEPT
iptables --table nat --append POSTROUTING --source 10.244.0.0/24 --out-interface eth0 --jump MASQUERADE

systemd-run --unit cri --service-type notify --property Delegate=yes containerd --config "$PWD/containerd.toml"
ctr --address /run/cri/containerd.sock --namespace k8s.io images import /srv/pod.tar
mv /srv/pod/* "$(dirname /var/lib/cri/*.overlayfs/snapshots/*/fs/marker)"

systemd-run --unit kubelet /srv/kubelet --kubeconfig "$PWD/kubeconfig" --config "$PWD/kubelet.yaml" --node-ip 10.77.0.50
systemd-run --unit kube-proxy /srv/kube-proxy --kubeconfig "$PWD/kubeconfig"
