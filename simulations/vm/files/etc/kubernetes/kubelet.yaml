apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/cri/containerd.sock
clusterDNS: [10.77.0.1]
clusterDomain: cluster.local
tlsCertFile: /etc/kubernetes/cluster.pem
tlsPrivateKeyFile: /etc/kubernetes/cluster.pem
authentication:
  x509: {clientCAFile: /etc/kubernetes/authority.pem}
  webhook: {enabled: false}
authorization: {mode: AlwaysAllow}
syncFrequency: 15s # Pods see a changed Secret or ConfigMap after this time. The default is a minute.
