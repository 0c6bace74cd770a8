// Package vzdump backs up the guests of this node: it captures each one, stores it and prunes its older backups.
package vzdump
