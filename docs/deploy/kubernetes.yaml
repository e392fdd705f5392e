# Two seeds that share a bucket. docs/server.md shows how to create the three Secrets.
apiVersion: v1
kind: ConfigMap
metadata:
  name: p2pmods
data:
  # The seeds reload the rules when this changes. Other settings go above them, and need a restart.
  config.toml: |
    bucket = "s3://example-modules/go"
    disk_limit = "15GB"
    replicate = "team" # Keep the team's private modules too.

    [[deny]]
    module = "github.com/boltdb-go/bolt"
    reason = "typosquat of github.com/boltdb/bolt"
---
# The address for `go`. Change the type to LoadBalancer for clients outside the cluster.
apiVersion: v1
kind: Service
metadata:
  name: p2pmods
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: p2pmods
  ports:
    - {name: https, port: 443, targetPort: https}
---
# The name through which the seeds find each other. It resolves to the addresses of all pods.
apiVersion: v1
kind: Service
metadata:
  name: p2pmods-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: p2pmods
  ports:
    - {name: peer-tcp, port: 3071, protocol: TCP}
    - {name: peer-udp, port: 3071, protocol: UDP}
---
# Bind this account to a cloud role to use workload identity instead of keys.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: p2pmods
automountServiceAccountToken: false
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: p2pmods
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: p2pmods
---
# A StatefulSet, so that each seed keeps its node key, with which it signs private modules, and its upload queue.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: p2pmods
spec:
  replicas: 2
  serviceName: p2pmods-peers
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: p2pmods
  template:
    metadata:
      labels:
        app.kubernetes.io/name: p2pmods
    spec:
      serviceAccountName: p2pmods
      terminationGracePeriodSeconds: 60 # for the downloads in progress
      enableServiceLinks: false # They would add variables such as P2PMODS_PORT, which are not settings.
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch # Otherwise each start makes the node's key readable by the group.
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: p2pmods
      containers:
        - name: p2pmods
          image: registry.example.com/p2pmods:1
          args: [up, --seed, --peer, p2pmods-peers]
          env:
            - {name: P2PMODS_TLS_CERT, value: /run/tls/tls.crt}
            - {name: P2PMODS_TLS_KEY, value: /run/tls/tls.key}
            - {name: P2PMODS_TOKENS_FILE, value: /run/tokens/tokens.json}
            - {name: P2PMODS_ACCESS_LOG, value: "-"}
            # An invite for the first start, and then a CI value, which also works for replicas that are added later.
            - name: P2PMODS_SWARM
              valueFrom:
                secretKeyRef: {name: p2pmods, key: P2PMODS_SWARM}
          envFrom: # the bucket's keys, region and endpoint
            - secretRef: {name: p2pmods}
          ports:
            - {name: https, containerPort: 3443}
            - {name: peer-tcp, containerPort: 3071, protocol: TCP}
            - {name: peer-udp, containerPort: 3071, protocol: UDP}
          startupProbe:
            httpGet: {path: /-/healthz, port: https, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /-/healthz, port: https, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /-/readyz, port: https, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            preStop: # Keep serving until the Service has stopped sending new connections here.
              exec:
                command: [sleep, "5"]
          resources: # The memory limit leaves room for `go` and Git.
            requests: {cpu: 250m, memory: 256Mi}
            limits: {cpu: "2", memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts: # Do not use subPath: such a mount never sees a change.
            - {name: cache, mountPath: /var/lib/p2pmods}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/p2pmods, readOnly: true}
            - {name: tls, mountPath: /run/tls, readOnly: true}
            - {name: tokens, mountPath: /run/tokens, readOnly: true}
      volumes:
        - name: tmp
          emptyDir: {sizeLimit: 2Gi}
        - name: config
          configMap: {name: p2pmods}
        - name: tls
          secret: {secretName: p2pmods-tls, defaultMode: 0440}
        - name: tokens
          secret: {secretName: p2pmods-tokens, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: cache
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
