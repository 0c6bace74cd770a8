package agenttest

import (
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
)

// RBDStorages is a storage.cfg with storages on the cluster's own Ceph.
func RBDStorages(names ...string) string {
	var b strings.Builder
	for _, name := range names {
		b.WriteString("rbd: " + name + "\n\tpool " + name + "\n\tcontent images\n\n")
	}
	return b.String()
}

// StorageFor adds a directory storage for the given content types, and returns its directory.
func (n *Node) StorageFor(name, content string) string {
	n.T.Helper()
	dir := n.T.TempDir()
	n.Put(state.StorageCfgKey, fmt.Sprintf("dir: %s\n\tpath %s\n\tcontent %s\n", name, dir, content))
	return dir
}
