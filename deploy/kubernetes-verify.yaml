# Proves every day that the continuous backup restores. See docs/operations/containers.md.
apiVersion: batch/v1
kind: CronJob
metadata: {name: kvonce-verify}
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0 # kvnode retries the store itself
      activeDeadlineSeconds: 72000 # a run that never ended would prevent the next
      template:
        # With the nodes' label, the pod would join their Services and disruption budget.
        metadata: {labels: {app: kvonce-verify}}
        spec:
          restartPolicy: Never
          enableServiceLinks: false
          automountServiceAccountToken: false
          # serviceAccountName: kvonce # an account whose IAM role replaces the keys in kvonce-backup
          securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
          containers:
            - name: verify
              image: kvonce # replace with the nodes' image
              args:
                - backup
                - verify
                - $(KVNODE_BACKUP_TO)
                - --max-age=26h # allows for an idle cluster; one that processes messages can meet 10m
                - --temp-dir=/scratch
                - --identity=/key/backup.key # remove this line if the backup is not encrypted
                # - --from-cluster=ID # if the location holds several clusters, as it does after a restore
              envFrom: [{secretRef: {name: kvonce-backup}}]
              # The job needs as much memory and disk space as a node.
              resources: {requests: {cpu: 500m, memory: 2Gi, ephemeral-storage: 10Gi}, limits: {memory: 2Gi}}
              securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
              volumeMounts:
                - {name: scratch, mountPath: /scratch}
                - {name: key, mountPath: /key, readOnly: true}
          volumes:
            - {name: scratch, emptyDir: {}}
            - {name: key, secret: {secretName: kvonce-backup-key, optional: true, defaultMode: 0440}}
