# Three Millpond nodes on Kubernetes: kubectl apply -f kubernetes.yaml
# docs/deploy.md explains the parts that need a decision: the image, the storage class, seccomp, and access from outside.
apiVersion: v1
kind: Service
metadata:
  name: millpond-nodes
  labels: {app: millpond}
spec:
  # Gives each pod a stable name: millpond-0.millpond-nodes and so on. Nodes must find each other before they are ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: millpond}
  ports:
    - {name: clients, port: 7400}
---
apiVersion: v1
kind: Service
metadata:
  name: millpond
  labels: {app: millpond}
spec:
  # What clients use as their bootstrap server: millpond:7400.
  selector: {app: millpond}
  ports:
    - {name: clients, port: 7400}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: millpond
spec:
  # Three replicas need two nodes.
  maxUnavailable: 1
  selector:
    matchLabels: {app: millpond}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: millpond
spec:
  serviceName: millpond-nodes
  replicas: 3
  # After all nodes were down they need each other to become ready, so they must not start one after the other.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: millpond}
  template:
    metadata:
      labels: {app: millpond}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "7480"
    spec:
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        fsGroup: 7400
        # Millpond needs io_uring, which the default profile of container runtimes forbids.
        seccompProfile: {type: Localhost, localhostProfile: millpond.json}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: millpond}
      containers:
        - name: millpond
          image: millpond:latest
          command: ["/bin/sh", "-c"]
          args:
            - |
              set -eu
              others=
              for n in 0 1 2; do
                if [ "$POD" != "millpond-$n" ]; then others=$others,millpond-$n.$DOMAIN:7400; fi
              done
              others=${others#,}
              # A pod with an empty volume waits for `millpond init`, or for a cluster to join.
              until [ -e /data/millpond/node ]; do
                if millpond cluster status --server "$others" > /dev/null 2>&1; then
                  set -- --join "$others"
                  break
                fi
                sleep 2
              done
              exec millpond serve --listen "$IP:7400" --http 0.0.0.0:7480 --advertise "$POD.$DOMAIN" \
                --data /data/millpond --cores 2 --no-pin --insecure "$@"
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: DOMAIN, value: millpond-nodes.$(NAMESPACE).svc.cluster.local}
            # For `kubectl exec millpond-0 -- millpond ...`.
            - {name: MILLPOND_SERVER, value: $(IP):7400}
          ports:
            - {name: clients, containerPort: 7400}
            - {name: http, containerPort: 7480}
          # Recovery after a crash reads the journals, and nodes wait for a majority: give them time.
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
          resources:
            requests: {cpu: "2", memory: 4Gi}
            # Millpond uses a quarter of this for buffers and caches; --memory sets another amount.
            limits: {memory: 4Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        # Local or block storage with ext4 or xfs; network file systems have no direct I/O.
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 100Gi
