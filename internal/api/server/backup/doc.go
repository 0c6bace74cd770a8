// Package backup serves backup runs, backup jobs, and the verification of backups.
package backup
