# src/spec.rs has the same rules, and tests/invalid.json has the cases for both.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: millpondclusters.millpond.io
spec:
  group: millpond.io
  scope: Namespaced
  names: {kind: MillpondCluster, plural: millpondclusters, shortNames: [mpc]}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
        scale:
          specReplicasPath: .spec.nodes
          statusReplicasPath: .status.nodes
          labelSelectorPath: .status.selector
      additionalPrinterColumns:
        - {name: Nodes, type: integer, jsonPath: .status.nodes}
        - {name: Ready, type: integer, jsonPath: .status.readyNodes}
        - {name: Wanted, type: integer, jsonPath: .status.nodesWanted}
        - {name: State, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].reason'}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Image, type: string, jsonPath: .spec.image, priority: 1}
        - name: Details
          type: string
          jsonPath: .status.conditions[?(@.type=="Ready")].message
          priority: 1
      schema:
        openAPIV3Schema:
          type: object
          description: A cluster of Millpond, which serves Kafka's and MongoDB's protocols.
          required: [spec]
          x-kubernetes-validations:
            - rule: self.metadata.name.matches('^[a-z][a-z0-9-]{0,39}$')
              message: the name must begin with a letter, and have no dot and at most 40 characters
          properties:
            spec:
              type: object
              required: [image]
              x-kubernetes-validations:
                - {rule: self.tls.enabled || !has(self.external), message: external needs TLS}
              properties:
                image:
                  type: string
                  description: The image of the nodes. A change restarts them one at a time.
                  x-kubernetes-validations:
                    - {rule: self != '', message: image must not be empty}
                nodes:
                  type: integer
                  default: 3
                  description: The number of nodes. With autoscale.mode `on`, only at the creation.
                  x-kubernetes-validations:
                    - rule: self == 1 || (self >= 3 && self <= 1000)
                      message: "nodes must be 1, or from 3 to 1000: of two nodes, none may fail"
                cores:
                  type: integer
                  default: 2
                  description: The cores of each node, which its pod requests as CPUs.
                  x-kubernetes-validations:
                    - {rule: self >= 1 && self <= 79, message: cores must be from 1 to 79}
                memory:
                  type: string
                  default: 4Gi
                  maxLength: 12
                  description: The memory of each pod. A quarter is for buffers and caches.
                  x-kubernetes-validations:
                    - rule: >-
                        self.matches('^[0-9]+[MGT]i$')
                        && !quantity(self).isLessThan(quantity('256Mi'))
                      message: memory must be at least 256Mi, in Mi, Gi or Ti
                storage:
                  type: object
                  default: {}
                  description: The volume of each node. It needs ext4 or xfs.
                  x-kubernetes-validations:
                    - {rule: self == oldSelf, message: storage cannot be changed}
                  properties:
                    size:
                      type: string
                      default: 100Gi
                      maxLength: 12
                      x-kubernetes-validations:
                        - rule: self.matches('^[1-9][0-9]*[MGT]i$')
                          message: storage.size must be in Mi, Gi or Ti
                    class: {type: string, description: The storage class.}
                tls:
                  type: object
                  default: {}
                  x-kubernetes-validations:
                    - {rule: self == oldSelf, message: tls cannot be changed}
                    - rule: self.enabled || !has(self.secretName)
                      message: tls.secretName needs TLS
                  properties:
                    enabled:
                      type: boolean
                      default: true
                      description: Whether clients need TLS and a password.
                    secretName:
                      type: string
                      description: >-
                        A Secret with tls.crt, tls.key and ca.crt for the nodes. Without it, the
                        operator issues and renews the certificates.
                backup:
                  type: object
                  description: Turns on the continuous backup.
                  required: [url, secretName]
                  x-kubernetes-validations:
                    - rule: "self.url.startsWith(has(self.claimName) ? '/backup/' : 's3://')"
                      message: >-
                        backup.url must begin with s3://, or with /backup/ if there is a claimName
                  properties:
                    url: {type: string, description: The repository.}
                    secretName:
                      type: string
                      description: >-
                        A Secret with `key` (64 hexadecimal digits), and optionally
                        AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
                    claimName:
                      type: string
                      description: A ReadWriteMany claim that all pods mount at /backup.
                    keepDays: {type: integer, default: 14, minimum: 1, maximum: 3650}
                external:
                  type: object
                  description: Adds a load balancer for each pod, for clients outside Kubernetes.
                  required: [domain]
                  properties:
                    domain:
                      type: string
                      description: Each node advertises the name of its pod in this domain.
                    annotations:
                      type: object
                      description: Annotations of these Services.
                      additionalProperties: {type: string}
                autoscale:
                  type: object
                  description: Lets the cluster compute the number of nodes that it needs.
                  required: [max]
                  x-kubernetes-validations:
                    - rule: 3 <= self.min && self.min <= self.max && self.max <= 1000
                      message: autoscale needs 3 <= min <= max <= 1000
                  properties:
                    mode:
                      type: string
                      default: "on"
                      enum: ["off", advise, "on"]
                      description: With `advise`, the number only appears in status.nodesWanted.
                    min: {type: integer, default: 3}
                    max: {type: integer}
                upgrade:
                  type: object
                  properties:
                    finalize:
                      type: string
                      description: >-
                        Finalizes the upgrade once all nodes run this image. There is no way back.
                    acceptDowntime:
                      type: boolean
                      description: >-
                        Allows a restart although partitions have fewer than three replicas, as on a
                        single node.
                pod:
                  type: object
                  description: Settings of the pods. A change restarts them one at a time.
                  properties:
                    shareMachines:
                      type: boolean
                      description: Allows several nodes on one machine, for trials.
                    cpuRequest: {type: string, description: In place of the number of cores.}
                    seccompProfile:
                      type: string
                      description: >-
                        A profile in the kubelet's directory that allows io_uring. Without it, the
                        pods are Unconfined.
                    env:
                      type: object
                      description: Further settings of `millpond serve`, such as MILLPOND_LOG.
                      additionalProperties: {type: string}
                    serviceAccountName: {type: string}
                    imagePullSecrets:
                      type: array
                      items: {type: object, properties: {name: {type: string}}}
                    nodeSelector: {type: object, additionalProperties: {type: string}}
                    tolerations:
                      type: array
                      items: {type: object, x-kubernetes-preserve-unknown-fields: true}
                paused:
                  type: boolean
                  description: Stops the operator from changing anything, for work by hand.
            status:
              type: object
              properties:
                founded: {type: boolean, description: Whether a cluster has been founded.}
                clusterId: {type: string}
                nodes: {type: integer}
                readyNodes: {type: integer}
                nodesWanted: {type: integer, description: The advice of autoscaling.}
                backupUrl: {type: string}
                selector: {type: string}
                conditions:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    properties:
                      type: {type: string}
                      status: {type: string}
                      reason: {type: string}
                      message: {type: string}
                      observedGeneration: {type: integer}
                      lastTransitionTime: {type: string, format: date-time}
