# A three-node cluster in log mode: kubectl apply -f statefulset.yaml
# See docs/operate/deploy.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: paxos
data:
  cluster.toml: |
    # Give each cluster its own name, such as "shop-production". An existing cluster must keep its name.
    cluster = "<choose a name>"
    mode = "log"

    [nodes.A]
    address = "paxos-0.paxos:7000"
    bind = "[::]:7000" # both IPv6 and IPv4, where available

    [nodes.B]
    address = "paxos-1.paxos:7000"
    bind = "[::]:7000"

    [nodes.C]
    address = "paxos-2.paxos:7000"
    bind = "[::]:7000"

    [http]
    host = "::" # probes come from outside the pod
  # The node ID of each pod. A pod with a new disk needs a new node ID.
  paxos-0: A
  paxos-1: B
  paxos-2: C
---
apiVersion: v1
kind: Service
metadata:
  name: paxos
  labels: {app: paxos}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes must reach each other before they are ready
  selector: {app: paxos}
  ports:
    - {name: paxos, port: 7000}
    - {name: http, port: 8000}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: paxos
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: paxos}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: paxos
spec:
  serviceName: paxos
  replicas: 3
  podManagementPolicy: Parallel # a node is not ready until its peers are up
  # With Parallel, a RollingUpdate can delete a pod while another is down, and so lose the quorum.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app: paxos}
  template:
    metadata:
      labels: {app: paxos}
    spec:
      terminationGracePeriodSeconds: 30
      securityContext:
        fsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          minDomains: 3 # otherwise a drain puts two of three nodes on one host, where they stay
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor # otherwise a tainted host counts as empty, and can block scheduling
          labelSelector:
            matchLabels: {app: paxos}
        # Any constraint turns off the scheduler's default spread over zones.
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway # DoNotSchedule would exclude hosts without a zone
          labelSelector:
            matchLabels: {app: paxos}
      containers:
        - name: paxos
          image: plain-paxos
          command: [sh, -c]
          args:
            - exec paxos node --node "$(cat /etc/paxos/$POD)" --cluster /etc/paxos/cluster.toml /data/paxos
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: PAXOS_SECRET
              valueFrom: # optional, because [tls] needs none. Without either, a node refuses to start
                secretKeyRef: {name: paxos-secret, key: secret, optional: true}
          ports:
            - {name: paxos, containerPort: 7000}
            - {name: http, containerPort: 8000}
          # No livenessProbe or startupProbe: a node that fails exits by itself. A probe would kill all
          # nodes in a long migration or replay, and again at each start.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 1Gi} # the objects get 417 MiB of it. Up to 4Gi fit the volume
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: configuration, mountPath: /etc/paxos}
      volumes:
        - name: configuration
          configMap: {name: paxos}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
