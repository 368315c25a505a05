{{- $role := list . "worker" }}
{{- $worker := .Values.worker }}
{{- $memory := printf "%dMi" (add $worker.memoryMiB $worker.overheadMiB) }}
# A StatefulSet gives a replacement pod the same host name, and replaces one pod at a time.
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "accel.metadata" $role | nindent 2 }}
spec:
  serviceName: {{ .Release.Name }}-worker
  replicas: {{ $worker.replicas }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "accel.selector" $role | nindent 6 }}
  template:
    metadata: {{- include "accel.podMetadata" $role | nindent 6 }}
    spec:
      {{- include "accel.pod" $role | nindent 6 }}
      # After its replicas have moved, a worker lets its running queries finish.
      terminationGracePeriodSeconds: {{ add $worker.shutdownSeconds 60 }}
      containers:
        - {{- include "accel.container" $role | nindent 10 }}
          env:
            {{- include "accel.env" . | nindent 12 }}
            - name: ACCEL_HOST_HOST
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: ACCEL_HOST_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - {name: ACCEL_HOST_MEMORY_BYTES, value: "{{ mul $worker.memoryMiB 1048576 }}"}
            - {name: ACCEL_HOST_SHUTDOWN_SECONDS, value: "{{ int $worker.shutdownSeconds }}"}
          ports:
            - {name: http, containerPort: 9465}
          resources:
            requests: {cpu: {{ quote $worker.cpu }}, memory: {{ $memory }}}
            limits: {memory: {{ $memory }}}
          volumeMounts:
            {{- include "accel.volumeMounts" . | nindent 12 }}
            - {name: shards, mountPath: /dev/shm}
      volumes:
        {{- include "accel.volumes" . | nindent 8 }}
        # The shard files survive a restart of the container, but not the deletion of the pod.
        - name: shards
          emptyDir: {medium: Memory, sizeLimit: {{ int $worker.memoryMiB }}Mi}
