# Two brokers on a PostgreSQL that the secret leat names.
apiVersion: apps/v1
kind: Deployment
metadata: {name: leat}
spec:
  replicas: 2
  selector: {matchLabels: {app: leat}}
  template:
    metadata:
      labels: {app: leat}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9464"}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false # they would set variables such as LEAT_PORT
      securityContext: {runAsNonRoot: true, runAsUser: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: leat}}}
      containers:
        - name: leat
          image: leat
          env:
            - {name: LEAT_DATABASE_URL, value: "file:/etc/leat/database-url"}
            - {name: LEAT_METRICS_LISTEN, value: "0.0.0.0:9464"}
          ports:
            - {name: http, containerPort: 8080}
            - {name: metrics, containerPort: 9464}
          # At the first start, the broker makes the tables. An upgrade may change them.
          startupProbe: {httpGet: {path: /livez, port: http}, periodSeconds: 2, failureThreshold: 300}
          livenessProbe: {httpGet: {path: /livez, port: http}, timeoutSeconds: 5}
          # A rebuild of the queue views affects all pods at once, and they can still publish.
          readinessProbe: {httpGet: {path: "/readyz?views=false", port: http}, periodSeconds: 5, timeoutSeconds: 5}
          # Meanwhile, the service learns that it must send no new connections here.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          # "Sizing" in docs/operations/performance.md says when a broker needs more memory.
          resources: {requests: {cpu: 100m, memory: 512Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: home, mountPath: /home/nonroot}
            # Kubernetes updates a mounted secret, but neither an environment variable nor a mount with subPath.
            - {name: secret, mountPath: /etc/leat, readOnly: true}
      volumes:
        - {name: home, emptyDir: {}} # for the token of the first administrator
        - {name: secret, secret: {secretName: leat}}
---
apiVersion: v1
kind: Service
metadata: {name: leat}
spec:
  selector: {app: leat}
  ports: [{name: http, port: 8080, targetPort: http}]
---
# While nodes are drained, one broker serves.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: leat}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: leat}}
