// Package backups is the catalog of backups on the storages of this node. It lists, annotates and prunes them.
package backups
