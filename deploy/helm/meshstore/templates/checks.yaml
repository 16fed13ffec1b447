{{- if ne .Release.Namespace "meshstore-system" }}
  {{- fail "the servers run only in their own namespace: give --namespace meshstore-system --create-namespace" }}
{{- end }}
{{- $installed := lookup "apps/v1" "StatefulSet" "meshstore-system" "meshstore" | dig "spec" "replicas" 0 | int }}
{{- if lookup "v1" "PersistentVolumeClaim" "meshstore-system" "data-meshstore-1" }}
  {{- $installed = 3 }}
{{- end }}
{{- if lt (int .Values.servers) $installed }}
  {{- fail (printf "the mesh has %d servers, and cannot have fewer: the rest would lose their quorum. Give --set servers=%d" $installed $installed) }}
{{- end }}
