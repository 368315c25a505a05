apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "accel.release" . | nindent 4 }}
  annotations: {{- toYaml .Values.serviceAccount.annotations | nindent 4 }}
{{- range $name, $port := dict "master" 8787 "worker" 9465 "gateway" 9464 }}
{{- $role := list $ $name }}
---
# This Service provides the DNS names of the pods and the targets for Prometheus.
apiVersion: v1
kind: Service
metadata: {{- include "accel.metadata" $role | nindent 2 }}
spec:
  clusterIP: None
  # The etcd members must find each other before they can be ready.
  publishNotReadyAddresses: true
  selector: {{- include "accel.selector" $role | nindent 4 }}
  ports:
    - {name: http, port: {{ $port }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "accel.metadata" $role | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "accel.selector" $role | nindent 6 }}
{{- end }}
