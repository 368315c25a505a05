{{- $role := list . "master" }}
{{- $embedded := not .Values.etcd.endpoints }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-master" .Release.Name) }}
{{- if and $embedded $installed (gt (int (dig "spec" "replicas" 0 $installed)) 0) }}
{{- if ne (int $installed.spec.replicas) (int .Values.master.replicas) }}
{{- fail (printf "master.replicas must remain %d, because the masters' etcd members are fixed at installation." (int $installed.spec.replicas)) }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "accel.metadata" $role | nindent 2 }}
spec:
  serviceName: {{ .Release.Name }}-master
  replicas: {{ .Values.master.replicas }}
  # No master is ready until a majority of the etcd members is running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "accel.selector" $role | nindent 6 }}
  template:
    metadata: {{- include "accel.podMetadata" $role | nindent 6 }}
    spec:
      {{- include "accel.pod" $role | nindent 6 }}
      terminationGracePeriodSeconds: 60
      containers:
        - {{- include "accel.container" $role | nindent 10 }}
          env:
            {{- include "accel.env" . | nindent 12 }}
            - {name: ACCEL_MASTER_DATA_DIR, value: /var/lib/accel-dask/data}
            - name: ACCEL_MASTER_ETCD_PEERS
              value: {{ ternary (include "accel.masters" (list . ":2380")) "" $embedded | quote }}
          ports:
            - {name: http, containerPort: 8787}
            - {name: dask, containerPort: 8786}
            {{- if $embedded }}
            - {name: etcd, containerPort: 2379}
            - {name: etcd-peer, containerPort: 2380}
            {{- end }}
          resources: {{- toYaml .Values.master.resources | nindent 12 }}
          volumeMounts:
            {{- include "accel.volumeMounts" . | nindent 12 }}
            - {name: data, mountPath: /var/lib/accel-dask}
      volumes:
        {{- include "accel.volumes" . | nindent 8 }}
  {{- if not $embedded }}
        - {name: data, emptyDir: {}}
  {{- else }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.master.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.master.storage.size }}}
  {{- end }}
