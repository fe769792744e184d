# docs/kubernetes.md is the guide to these values.

# The image of docs/deploy/Dockerfile, for the operator and for the nodes. Required.
image: ""

operator:
  # In place of the image above.
  image: ""
  # One acts, and the others stand by.
  replicas: 1
  imagePullSecrets: []
  env: {}
  resources:
    requests: {cpu: 20m, memory: 64Mi}
    limits: {memory: 512Mi}

# With false, only the operator is installed, and you write MillpondCluster resources yourself.
createCluster: true

# The spec of the MillpondCluster, which has the name of the release. All its fields can be set
# here: see `kubectl explain millpondcluster.spec --recursive`.
cluster: {}

seccomp:
  # A seccomp profile that allows io_uring, as JSON: `--set-file seccomp.profile=millpond.json`.
  # A DaemonSet copies it to each machine, and the nodes use it.
  profile: ""
  kubeletDir: /var/lib/kubelet

# Resources for the Prometheus operator.
monitoring:
  podMonitor: false
  # The alerts cover all clusters, so install them once for each Prometheus.
  alerts: false
  # The labels by which your Prometheus selects these resources.
  labels: {}
