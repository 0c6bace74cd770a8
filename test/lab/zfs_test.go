//go:build lab

package labtest

import (
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab/provision"
)

// startZFS gives a node a pool "tank" in a file, served by its own zfs-fuse. After a power loss it imports that pool.
func (r *testLab) startZFS(node string) {
	r.t.Helper()
	r.Shell(node, "PATH=/usr/local/bin:$PATH\n"+provision.ZFSScript) // not an older installedBinary
}

func TestAPoolFromTheLabGuideReturnsAfterAPowerLoss(t *testing.T) {
	r := open(t)
	guide := r.HowTo("lab.md", "Add a ZFS pool")
	script := guide.Block()
	for _, n := range r.names {
		guide.run(n, script)
	}
	guide.Step("n1")
	r.Must("n2", "vm create 100 --memory 64 --virtio0 tank:0.1")
	r.PowerOff("n2")
	r.PowerOn("n2")
	r.AwaitHealthy()
	r.Eventually("n2 has its pool again", waitTimeout, func() error {
		if content := r.Sauh("n2", "storage content tank"); !strings.Contains(content.out, "tank:vm-100-disk-0") {
			return errors.New(content.String())
		}
		return nil
	})
}
