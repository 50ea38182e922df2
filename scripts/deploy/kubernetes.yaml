# Three nodes, for Kubernetes 1.31 or later. docs/deploy.md says how to make the secret, and what of this file was tested.
apiVersion: v1
kind: Service
metadata: { name: starling }
spec:
  clusterIP: None
  # A new node is ready only once it has found the others. So here and below, names resolve before that.
  publishNotReadyAddresses: true
  selector: { app: starling }
  ports:
    - { name: quic, port: 7400, protocol: UDP }
    - { name: http, port: 7400, protocol: TCP }
---
# A name for each node that works in any namespace and can be in a certificate. The pod's own name, such as
# starling-1.starling, cannot: in certificates, names that end in .starling identify nodes and clients.
apiVersion: v1
kind: Service
metadata: { name: starling-1 }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: starling-1 }
  ports: [ { name: quic, port: 7400, protocol: UDP }, { name: http, port: 7400, protocol: TCP } ]
---
apiVersion: v1
kind: Service
metadata: { name: starling-2 }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: starling-2 }
  ports: [ { name: quic, port: 7400, protocol: UDP }, { name: http, port: 7400, protocol: TCP } ]
---
apiVersion: v1
kind: Service
metadata: { name: starling-3 }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: starling-3 }
  ports: [ { name: quic, port: 7400, protocol: UDP }, { name: http, port: 7400, protocol: TCP } ]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: starling }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: starling } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: starling }
spec:
  serviceName: starling
  replicas: 3
  # They are the ids of the nodes.
  ordinals: { start: 1 }
  # By default the second pod waits until the first is ready, which waits for the second.
  podManagementPolicy: Parallel
  # Gives a restarted node time to catch up before the next one stops.
  minReadySeconds: 30
  selector: { matchLabels: { app: starling } }
  template:
    metadata: { labels: { app: starling } }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 100
        runAsGroup: 65533
        fsGroup: 65533
        # Changing all files at every start can look like a restore from a backup.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: starling } }
      containers:
        - name: starling
          # Built from the Containerfile beside this file.
          image: starling
          imagePullPolicy: IfNotPresent
          env:
            - name: STARLING_NODE__ID
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            # The top of the volume belongs to root.
            - { name: STARLING_NODE__DATA_DIR, value: /data/starling }
            - { name: STARLING_TLS__DIR, value: "/tls/$(STARLING_NODE__ID)" }
            - { name: STARLING_CLUSTER__NAME, value: starling }
            - name: STARLING_CLUSTER__MEMBERS
              value: 1@starling-1:7400,2@starling-2:7400,3@starling-3:7400
            # For probes and metrics. Data is served only over the loopback interface.
            - { name: STARLING_HTTP__LISTEN, value: "0.0.0.0:7400" }
          # There is no liveness probe, which would end a long recovery.
          readinessProbe: { httpGet: { path: /health/ready, port: 7400 }, periodSeconds: 5, timeoutSeconds: 3 }
          # The limit leaves room for all buffers at once (docs/sizing.md). The node sizes its cache by it.
          resources: { requests: { cpu: "1", memory: 2Gi }, limits: { memory: 3Gi } }
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ ALL ] } }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tls, mountPath: /tls, readOnly: true }
      volumes:
        - name: tls
          secret:
            secretName: starling-tls
            defaultMode: 0440
            items:
              - { key: ca.pem, path: 1/ca.pem }
              - { key: node-1.pem, path: 1/node.pem }
              - { key: node-1.key, path: 1/node.key }
              - { key: ca.pem, path: 2/ca.pem }
              - { key: node-2.pem, path: 2/node.pem }
              - { key: node-2.key, path: 2/node.key }
              - { key: ca.pem, path: 3/ca.pem }
              - { key: node-3.pem, path: 3/node.pem }
              - { key: node-3.key, path: 3/node.key }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ ReadWriteOnce ], resources: { requests: { storage: 20Gi } } }
