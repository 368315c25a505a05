{{- $role := list . "gateway" }}
{{- $gateway := .Values.gateway }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "accel.metadata" $role | nindent 2 }}
spec:
  replicas: {{ $gateway.replicas }}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {{- include "accel.selector" $role | nindent 6 }}
  template:
    metadata: {{- include "accel.podMetadata" $role | nindent 6 }}
    spec:
      {{- include "accel.pod" $role | nindent 6 }}
      terminationGracePeriodSeconds: {{ add $gateway.shutdownDelaySeconds 60 }}
      containers:
        - {{- include "accel.container" $role | nindent 10 }}
          env:
            {{- include "accel.env" . | nindent 12 }}
            - name: ACCEL_GATEWAY_ADVERTISED_HOST
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # One process uses about one core. To use more cores, add pods.
            - {name: ACCEL_GATEWAY_PROCESSES, value: "1"}
            - {name: ACCEL_GATEWAY_POSTGRES, value: "{{ $gateway.postgres }}"}
            - {name: ACCEL_GATEWAY_MYSQL, value: "{{ $gateway.mysql }}"}
            - {name: ACCEL_GATEWAY_HTTP, value: "{{ $gateway.http }}"}
            - {name: ACCEL_GATEWAY_SHUTDOWN_DELAY_SECONDS, value: "{{ int $gateway.shutdownDelaySeconds }}"}
          ports:
            - {name: http, containerPort: 9464}
            - {name: flight, containerPort: 31337}
            - {name: postgres, containerPort: 15432}
            - {name: mysql, containerPort: 13306}
            - {name: api, containerPort: 18080}
          resources: {{- toYaml $gateway.resources | nindent 12 }}
          volumeMounts: {{- include "accel.volumeMounts" . | nindent 12 }}
      volumes: {{- include "accel.volumes" . | nindent 8 }}
---
# The address for clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "accel.release" . | nindent 4 }}
  annotations: {{- toYaml $gateway.service.annotations | nindent 4 }}
spec:
  type: {{ $gateway.service.type }}
  selector: {{- include "accel.selector" $role | nindent 4 }}
  ports:
    - {name: flight, port: 31337, targetPort: flight}
    {{- if $gateway.postgres }}
    - {name: postgres, port: 15432, targetPort: postgres}
    {{- end }}
    {{- if $gateway.mysql }}
    - {name: mysql, port: 13306, targetPort: mysql}
    {{- end }}
    {{- if $gateway.http }}
    - {name: api, port: 18080, targetPort: api}
    {{- end }}
