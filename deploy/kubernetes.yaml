# A three-node kvonce cluster in the current namespace. The pods need the Secret kvonce-tls.
# See docs/operations/containers.md for setup, scaling, upgrades, restore and disaster recovery.
apiVersion: v1
kind: ConfigMap
metadata: {name: kvonce}
data:
  # One configuration file per pod, which can set any kvnode flag.
  # Within a cluster, never reuse an id with a different data directory.
  kvonce-0.yaml: "{id: kvonce-0, data-dir: /var/lib/kvonce}"
  kvonce-1.yaml: "{id: kvonce-1, data-dir: /var/lib/kvonce}"
  kvonce-2.yaml: "{id: kvonce-2, data-dir: /var/lib/kvonce}"
---
# Stable DNS names for the pods. Nodes must be able to resolve each other before they are ready.
apiVersion: v1
kind: Service
metadata: {name: kvonce}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: kvonce}
  ports:
    - {name: client, port: 4101}
    - {name: raft, port: 4201}
    - {name: http, port: 4301}
---
# Routes HTTP clients to any ready node.
apiVersion: v1
kind: Service
metadata: {name: kvonce-http}
spec:
  selector: {app: kvonce}
  ports:
    - {name: http, port: 4301}
---
# Only kvonce pods may connect to the Raft port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: kvonce}
spec:
  podSelector: {matchLabels: {app: kvonce}}
  ingress:
    - ports: [{port: 4101}, {port: 4301}]
    - ports: [{port: 4201}]
      from: [{podSelector: {matchLabels: {app: kvonce}}}]
---
# Preserves the quorum by allowing only one eviction at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: kvonce}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: kvonce}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: kvonce}
spec:
  serviceName: kvonce
  replicas: 3 # change it here: applying this file undoes kubectl scale
  # Bootstrap needs all pods running at once. A rolling update replaces one pod at a time, but does
  # so even while another is down.
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: kvonce}}
  template:
    metadata: {labels: {app: kvonce}}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # serviceAccountName: kvonce # an account whose IAM role replaces the keys in kvonce-backup
      terminationGracePeriodSeconds: 30
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: kvonce}}}
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: kvonce}}}
      containers:
        - name: kvnode
          image: kvonce # replace with your image, built from deploy/Dockerfile
          args:
            - --initial-cluster=kvonce-0=kvonce-0.kvonce.$(NAMESPACE).svc:4201,kvonce-1=kvonce-1.kvonce.$(NAMESPACE).svc:4201,kvonce-2=kvonce-2.kvonce.$(NAMESPACE).svc:4201
            - --advertise-client=$(POD).kvonce.$(NAMESPACE).svc:4101
            - --advertise-raft=$(POD).kvonce.$(NAMESPACE).svc:4201
            - --advertise-http=$(POD).kvonce.$(NAMESPACE).svc:4301
            - --tls-cert=/tls/kvonce.crt
            - --tls-key=/tls/kvonce.key
            - --tls-ca=/tls/ca.crt
            - --require-tls
            # A new cluster starts with authentication enabled. An existing cluster ignores this flag.
            - --initial-auth
            # Quotas for 2 GiB of memory and 10 GiB of disk per node, without backups.
            # They apply to a new cluster. To grow, see docs/operations/capacity.md.
            - --setting=key_space_bytes=402653184 # 384 MiB
            - --setting=total_answer_bytes=67108864 # 64 MiB
            - --setting=max_clients=50000
            - --setting=max_tombstones=100000
            - --setting=inbox_memory_bytes=234881024 # 224 MiB
            - --setting=inbox_entities=250000
            - --setting=inbox_records=12000000
            - --setting=inbox_bytes=4294967296 # 4 GiB
            - --setting=inbox_consumer_bytes=1099511627776 # 1 TiB; any value gives each consumer a share of the memory
            - --setting=http_key_records=4000000
            - --setting=http_key_bytes=1610612736 # 1.5 GiB
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: KVNODE_CONFIG, value: "/etc/kvonce/$(POD).yaml"} # kvnode admin reads it too
            - {name: KVNODE_DATA_DIR, value: ""} # the image's value would override the pod's file
            # Credentials for kvclient. They grant no extra access: anyone who can exec into the pod
            # can already create a root token.
            - {name: KVCLIENT_TLS_CA, value: /tls/ca.crt}
            - {name: KVCLIENT_TOKEN, valueFrom: {secretKeyRef: {name: kvonce-root, key: token, optional: true}}}
          # This Secret turns on the continuous backup, with KVNODE_BACKUP_TO and the credentials.
          envFrom: [{secretRef: {name: kvonce-backup, optional: true}}]
          ports:
            - {name: client, containerPort: 4101}
            - {name: raft, containerPort: 4201}
            - {name: http, containerPort: 4301}
          livenessProbe: {httpGet: {path: /livez, port: http, scheme: HTTPS}, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: http, scheme: HTTPS}, periodSeconds: 2, timeoutSeconds: 5}
          # The delay lets the Service stop routing to the pod first. After SIGTERM, the node
          # transfers leadership and exits within 14 s.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          resources: {requests: {cpu: 500m, memory: 2Gi}, limits: {memory: 2Gi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvonce}
            - {name: config, mountPath: /etc/kvonce}
            - {name: tls, mountPath: /tls, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: config, configMap: {name: kvonce}}
        - {name: tls, secret: {secretName: kvonce-tls, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        # Immutable once applied. To change it, see "Enlarge the volumes" in containers.md.
        resources: {requests: {storage: 10Gi}}
