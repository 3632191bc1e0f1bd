# kubectl apply -f deploy/kubernetes.yaml
# One server with a persistent volume. Clients in the cluster connect to tcp://millrace:9090. The first start logs
# the password of the user admin, once. Run `millrace user` in the container to add more users.
# Prometheus needs a token to scrape /metrics on the pod's port "http". See docs/guide/monitoring.md.
apiVersion: v1
kind: Service
metadata:
  name: millrace
spec:
  selector: { app: millrace }
  ports:
    - { name: controller, port: 9090 }
    - { name: segment-store, port: 12345 }
    - { name: kafka, port: 9092 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: millrace
spec:
  serviceName: millrace
  # Millrace is single-node: a second replica would be a separate store.
  replicas: 1
  selector:
    matchLabels: { app: millrace }
  template:
    metadata:
      labels: { app: millrace }
    spec:
      terminationGracePeriodSeconds: 30
      # Service links would set MILLRACE_* variables, which the server reads as settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: millrace
          image: millrace
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          env:
            - { name: MILLRACE_MEMORY, value: 256MiB }
          ports:
            - { name: controller, containerPort: 9090 }
            - { name: segment-store, containerPort: 12345 }
            - { name: http, containerPort: 10080 }
            - { name: kafka, containerPort: 9092 }
          # With TLS, the three probes need "scheme: HTTPS" after their ports.
          # Recovery time grows with the size of the store, so allow up to 10 minutes.
          startupProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
            failureThreshold: 300
          # The server stays ready with a full disk or a corrupt container. prometheus-alerts.yaml reports those.
          readinessProbe:
            httpGet: { path: /readyz, port: http }
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          resources:
            requests: { cpu: 500m, memory: 768Mi }
            limits: { memory: 1Gi }
          volumeMounts:
            - { name: data, mountPath: /data }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
