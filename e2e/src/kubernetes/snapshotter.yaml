# The snapshot-controller of the lab. It belongs to the Kubernetes cluster, so its rights are not under test.
apiVersion: v1
kind: ServiceAccount
metadata: {name: snapshot-controller, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: snapshot-controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: snapshot-controller, namespace: kube-system}]
---
apiVersion: v1
kind: Pod
metadata: {name: snapshot-controller, namespace: kube-system}
spec:
  serviceAccountName: snapshot-controller
  terminationGracePeriodSeconds: 1
  containers:
    - name: controller
      image: holdfast.test/snapshot-controller:1
      args: [--kube-api-qps=50, --kube-api-burst=100]
