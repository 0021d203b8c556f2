# Three nodes with tokens, HTTPS and TLS between them, for Kubernetes 1.31 or newer. Set `image` below, then:
#     config/make-secrets secrets
#     kubectl create secret generic phalanx --from-file=secrets/nodes
#     kubectl apply --filename config/kubernetes/phalanx.yaml
# docs/deploy/kubernetes.md has the rest.

apiVersion: v1
kind: ConfigMap
metadata:
  name: phalanx
data:
  node.toml: |
    [http.tls]
    certificate_file = "/etc/phalanx/secrets/https.crt"
    private_key_file = "/etc/phalanx/secrets/https.key"

    [auth]
    policy_file = "/etc/phalanx/secrets/policy.toml"

    [transport.tls]
    ca_file = "/etc/phalanx/secrets/ca.crt"

    [modules]
    # The default is one for each core of the machine, and each may use modules.heap_bytes for every module.
    engines = 2

    # `phalanx doctor` recommends a backup.
    # [backup]
    # url = "s3://company-backups/phalanx"
    # region = "eu-central-1"
    # credentials_file = "/etc/phalanx/secrets/s3-keys"

    # Makes a new cluster a standby that follows this backup. It needs its own namespace and backup.url.
    # [standby]
    # from = "s3://company-backups/phalanx"
    # region = "eu-central-1"
    # credentials_file = "/etc/phalanx/secrets/s3-keys"

    [cluster]
    listen = "0.0.0.0:7080"
    # A new cluster has one shard, and a standby as many as its source. The first start fixes another count:
    # shards = 12
    # Types that must share a shard, as printed by `phalanx cluster plan`. Also fixed at the first start.
    # boundaries.enrolment = ["course", "student"]
    # Set this to false before you add or replace a node.
    bootstrap = true
    peers = [
      { id = 1, address = "phalanx-1.phalanx-members:7080" },
      { id = 2, address = "phalanx-2.phalanx-members:7080" },
      { id = 3, address = "phalanx-3.phalanx-members:7080" },
    ]
  # A pod's ordinal is its node id. A pod that lost its volume needs a new id, set like this:
  # phalanx-2.id: "102"
  # phalanx-3.id: "103"

  # Kubernetes tells a pod its zone since 1.35. Before that, name the zone of each pod's volume:
  # phalanx-1.zone: eu-central-1a

  # Runs a command of phalanx with this pod's settings.
  run: |
    set -e
    id=${POD_NAME##*-}
    if [ -e "/etc/phalanx/settings/$POD_NAME.id" ]; then
      id=$(cat "/etc/phalanx/settings/$POD_NAME.id")
    fi
    # During a restore, only the pod named in `founder` bootstraps; the others wait to join it.
    if [ -e /etc/phalanx/settings/founder ]; then
      export PHALANX__CLUSTER__BOOTSTRAP=false
      [ "$(cat /etc/phalanx/settings/founder)" != "$POD_NAME" ] || PHALANX__CLUSTER__BOOTSTRAP=true
    fi
    if [ -e "/etc/phalanx/settings/$POD_NAME.zone" ]; then
      POD_ZONE=$(cat "/etc/phalanx/settings/$POD_NAME.zone")
    fi
    export PHALANX__NODE__ZONE="${POD_ZONE:-default}"
    export PHALANX__NODE__ID="$id"
    export PHALANX__CLUSTER__ADVERTISE="$POD_NAME.phalanx-members:7080"
    export PHALANX__TRANSPORT__TLS__CERTIFICATE_FILE="/etc/phalanx/secrets/node-$id.crt"
    export PHALANX__TRANSPORT__TLS__PRIVATE_KEY_FILE="/etc/phalanx/secrets/node-$id.key"
    exec phalanx "$@" --config /etc/phalanx/settings/node.toml
---
# DNS names for the members, which must find each other before they can be ready.
apiVersion: v1
kind: Service
metadata:
  name: phalanx-members
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: phalanx
  ports:
    - { name: cluster, port: 7080, targetPort: cluster }
---
# For clients: only ready nodes.
apiVersion: v1
kind: Service
metadata:
  name: phalanx
spec:
  selector:
    app.kubernetes.io/name: phalanx
  ports:
    - { name: https, port: 8080, targetPort: https }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: phalanx
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: phalanx
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: phalanx
spec:
  serviceName: phalanx-members
  replicas: 3
  ordinals:
    start: 1
  # No node is ready without a quorum, so starting one after the other would wait for ever.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update stops a pod even while another is down. config/kubernetes/rollout does not.
  updateStrategy:
    type: OnDelete
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: phalanx
  template:
    metadata:
      labels:
        app.kubernetes.io/name: phalanx
      annotations:
        kubectl.kubernetes.io/default-container: phalanx
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Longer than the preStop pause plus node.shutdown_grace_ms.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        # DoNotSchedule is stricter, but leaves the pods pending where machines have no zone.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: phalanx
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: phalanx
      containers:
        - name: phalanx
          # Built from config/docker/Dockerfile and pushed to your registry.
          image: &image registry.example.com/phalanx:0.7.0
          command: [sh, /etc/phalanx/settings/run, serve]
          env: &env
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            # For `kubectl exec phalanx-1 -- phalanx ...`.
            - name: PHALANX_CA
              value: /etc/phalanx/secrets/ca.crt
          ports:
            - { name: https, containerPort: 8080 }
            - { name: cluster, containerPort: 7080 }
          # Not /startupz, which would restart a node that only waits for a quorum or for its join.
          startupProbe:
            httpGet: { path: /livez, port: https, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /livez, port: https, scheme: HTTPS }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: https, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # Lets the Service stop sending new connections first.
            preStop:
              exec:
                command: [sleep, "5"]
          resources: &resources
            requests: { cpu: "1", memory: 2Gi }
          securityContext: &security
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts: &mounts
            - { name: data, mountPath: /var/lib/phalanx }
            - { name: settings, mountPath: /etc/phalanx/settings, readOnly: true }
            - { name: secrets, mountPath: /etc/phalanx/secrets, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      initContainers:
        # Keeps the node from starting while the ConfigMap has a key `hold`. Restore and recover run in here.
        - name: hold
          image: *image
          command:
            - sh
            - -c
            - trap 'exit 1' TERM; while [ -e /etc/phalanx/settings/hold ]; do sleep 1; done
          env: *env
          resources: *resources
          securityContext: *security
          volumeMounts: *mounts
      volumes:
        - name: settings
          configMap: { name: phalanx }
        - name: secrets
          secret: { secretName: phalanx, defaultMode: 288 } # 0440
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
