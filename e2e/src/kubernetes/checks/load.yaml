# A pod with a claim of its own that runs a script of the folder `load` until it finds the file /test/stop: the tests
# `kills`, `outages` and `arenas` make it for each NAME.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: "NAME"}
spec:
  storageClassName: CLASS
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Pod
metadata: {name: "NAME", labels: {load: "NAME"}}
spec:
  # A load that sees an error ends, and its pod stays for the test to inspect.
  restartPolicy: Never
  nodeSelector: NODE
  terminationGracePeriodSeconds: 1
  containers:
    - name: load
      image: IMAGE
      command: [bash, -c, SCRIPT]
      volumeMounts:
        - {name: data, mountPath: /data}
        # Outside of Holdfast.
        - {name: test, mountPath: /test}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: "NAME"}}
    - {name: test, emptyDir: {}}
