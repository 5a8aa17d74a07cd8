# A StatefulSet without `replicas` begins with one pod. This raises it to three, and changes no other number except
# two. It needs no metrics server for that, and leaves a StatefulSet with 0 pods alone.
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: althing
  labels:
    app.kubernetes.io/name: althing
    app.kubernetes.io/part-of: althing
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: StatefulSet, name: althing }
  minReplicas: 3
  maxReplicas: 1000
  behavior:
    scaleUp: { selectPolicy: Disabled }
    scaleDown: { selectPolicy: Disabled }
