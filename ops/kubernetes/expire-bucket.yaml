# Removes the offloaded objects that no server and no backup of cluster.yaml needs. See docs/guides/install.md.
# Before you apply it:
# * Set enableSuperuserAccess: true in the Cluster, which creates the secret coldfront-superuser.
# * Create the secret coldfront-s3-expiry like coldfront-s3, but with a key that may also delete.
# * Replace the extension's image, and set BACKUP_DAYS.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: coldfront-expire-bucket
spec:
  schedule: "0 4 * * 0"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          securityContext:
            runAsUser: 26
          containers:
            - name: expire-bucket
              image: ghcr.io/cloudnative-pg/postgresql:18-minimal-bookworm
              command:
                - sh
                - -ec
                - |
                  day=$(date -u -d "${BACKUP_DAYS:?} days ago" +%F)
                  exec /extensions/coldfront/bin/coldfront-compactor expire-bucket --oldest-backup "$day"
              env:
                # An older backup or volume snapshot may lose cold rows. The oldest backup is older than the retention
                # period, by the time between two backups. Suspend this job while backups fail.
                - {name: BACKUP_DAYS, value: ""}
                - {name: PGHOST, value: coldfront-rw}
                - {name: PGDATABASE, value: app}
                - {name: PGUSER, value: postgres}
                - name: PGPASSWORD
                  valueFrom:
                    secretKeyRef: {name: coldfront-superuser, key: password}
              envFrom:
                - secretRef:
                    name: coldfront-s3-expiry
              volumeMounts:
                - {name: coldfront, mountPath: /extensions/coldfront}
          volumes:
            - name: coldfront
              image:
                reference: registry.example.com/coldfront-extension:0.7.0
