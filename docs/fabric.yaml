# The agents of `ucrpc fabric`, one on each node. docs/fabric.md says how to use them.
apiVersion: v1
kind: Service
metadata: {name: ucrpc-fabric}
spec:
  clusterIP: None
  # An agent that is not ready must stay in the list, so that a run reports it.
  publishNotReadyAddresses: true
  selector: {app: ucrpc-fabric}
  ports: [{name: control, port: 7472}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: ucrpc-fabric}
spec:
  selector: {matchLabels: {app: ucrpc-fabric}}
  template:
    metadata: {labels: {app: ucrpc-fabric}}
    spec:
      # RoCE uses the addresses of the node's interfaces.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      tolerations: [{key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}]
      containers:
        - name: agent
          image: registry.example/ucrpc # your image, with ucrpc, UCX and rdma-core's providers
          command: [ucrpc, fabric, --agent, --name, $(NODE_NAME)]
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: UCRPC_KEY_FILE, value: /key/key}
          ports: [{name: control, containerPort: 7472}]
          readinessProbe: {tcpSocket: {port: control}}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {rdma/hca_shared_devices_a: "1"} # the resource of your RDMA device plugin
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL], add: [IPC_LOCK]}
          volumeMounts: [{name: key, mountPath: /key, readOnly: true}]
      volumes: [{name: key, secret: {secretName: ucrpc-key, defaultMode: 0400}}]
