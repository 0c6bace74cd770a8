// Package backupjobs keeps the backup jobs of the cluster, and starts them on schedule.
package backupjobs
