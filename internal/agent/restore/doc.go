// Package restore creates and replaces guests from backups, and tests whether a backup boots.
package restore
