# helm test: one pod writes a file to a claim, and a second pod reads it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: holdfast-test
  namespace: {{ .Release.Namespace }}
  annotations:
    {{- include "holdfast.hook" (dict "hook" "test" "weight" "0") | nindent 4 }}
spec:
  storageClassName: holdfast
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 16Mi}}
{{- range $weight, $pod := list
  (dict "name" "write" "script" "echo holdfast | dd of=/data/test conv=fsync")
  (dict "name" "read" "script" "test \"$(cat /data/test)\" = holdfast") }}
---
apiVersion: v1
kind: Pod
metadata:
  name: holdfast-test-{{ $pod.name }}
  namespace: {{ $.Release.Namespace }}
  annotations:
    {{- include "holdfast.hook" (dict "hook" "test" "weight" (add1 $weight | toString)) | nindent 4 }}
    helm.sh/hook-output-log-policy: hook-failed
    {{- if eq (include "holdfast.openShift" $) "true" }}
    # Otherwise OpenShift also considers the SCCs of the administrator who runs the test, which may assign no user ID.
    openshift.io/required-scc: restricted-v2
    {{- end }}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  {{- with include "holdfast.pod" (dict "root" $ "of" (omit $.Values.operator "priorityClassName") "needsHost" true) | trim }}
  {{- . | nindent 2 }}
  {{- end }}
  {{- include "holdfast.restrictedPod" $ | nindent 2 }}
  containers:
    - name: {{ $pod.name }}
      image: {{ include "holdfast.image" (dict "root" $ "image" $.Values.image) }}
      imagePullPolicy: {{ $.Values.imagePullPolicy }}
      command: [sh, -ec, {{ $pod.script | quote }}]
      {{- include "holdfast.restricted" $ | nindent 6 }}
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: holdfast-test}}
{{- end }}
