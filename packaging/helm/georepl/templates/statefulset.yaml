{{- $name := include "georepl.name" . }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty (.Values.http.certificateSecret).name) }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "georepl.metadata" (dict "root" .) | nindent 2 }}
spec:
  serviceName: {{ quote $name }}
  replicas: {{ int .Values.shards }}
  # The shards are independent. With OrderedReady, a rollback would wait for the broken pod forever.
  # With the feature gate MaxUnavailableStatefulSet, a rollback waits anyway until that pod is deleted.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "georepl.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "georepl.labels" (dict "root" . "labels" .Values.podLabels) | nindent 8 }}
      {{- /* A reload could apply most changes, but only a restart lets a bad one fail the upgrade. */}}
      {{- $checksum := dict "checksum/config" (include "georepl.config" . | sha256sum) }}
      {{- $container := dict "kubectl.kubernetes.io/default-container" "georepl" }}
      annotations: {{- include "georepl.merged" (list $container .Values.commonAnnotations .Values.podAnnotations $checksum) | nindent 8 }}
    spec:
      {{- with include "georepl.serviceAccountName" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: {{ (.Values.serviceAccount).automount | default false }}
      # Their variables would start with GEOREPL_.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ include "georepl.gracePeriod" . }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" "priorityClassName" }}
      {{- with get $.Values $key }}{{ dict $key . | toYaml | nindent 6 }}{{ end }}
      {{- end }}
      containers:
        - name: georepl
          {{- if .Values.image.digest }}
          image: {{ printf "%s@%s" .Values.image.repository .Values.image.digest | quote }}
          {{- else }}
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          {{- end }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [run, --watch, --shards, {{ int .Values.shards | quote }}, --ordinal, $(POD_NAME)]
          env:
            # Commands in `kubectl exec` take the clusters and the topics from these three.
            - {name: GEOREPL_CONFIG, value: /etc/georepl/georepl.toml}
            - name: GEOREPL_MATCH
              value: {{ include "georepl.match" . | replace "$" "$$" | quote }}
            - name: GEOREPL_EXCEPT
              value: {{ join "\n" .Values.except | replace "$" "$$" | quote }}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- range .Values.extraEnv }}
            {{- if has .name (list "GEOREPL_CONFIG" "GEOREPL_MATCH" "GEOREPL_EXCEPT" "POD_NAME") }}
              {{- fail (printf "extraEnv has %s, which the chart sets; remove it" .name) }}
            {{- end }}
            {{- list . | toYaml | nindent 12 }}
            {{- end }}
          {{- with .Values.extraEnvFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: http, containerPort: {{ .Values.http.port }}}
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: config, mountPath: /etc/georepl, readOnly: true}
            # It has the control socket.
            - {name: tmp, mountPath: /tmp}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: config
          projected:
            defaultMode: 288 # 0440
            sources:
              - configMap: {name: {{ quote $name }}}
              - secret:
                  name: {{ include "georepl.tokenSecret" . | quote }}
                  items: [{key: {{ .Values.http.tokenSecret.key | quote }}, path: http-token}]
              {{- with (.Values.http.certificateSecret).name }}
              - secret:
                  name: {{ quote . }}
                  items: [{key: tls.crt, path: http-cert}, {key: tls.key, path: http-key}]
              {{- end }}
              {{- range $side := list "source" "remote" }}
              {{- range $option, $secret := get $.Values $side | include "georepl.clusterSecrets" | fromYaml }}
              - secret:
                  name: {{ quote $secret.name }}
                  items: [{key: {{ quote $secret.key }}, path: {{ $side }}-{{ $option }}}]
              {{- end }}
              {{- end }}
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        {{- range .Values.extraVolumes }}
        {{- if has .name (list "config" "tmp") }}
          {{- fail (printf "extraVolumes has %s, which is the name of one of the chart's own volumes; rename it" .name) }}
        {{- end }}
        {{- list . | toYaml | nindent 8 }}
        {{- end }}
