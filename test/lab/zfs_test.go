//go:build room

package labtest

import (
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab/provision"
)

// startZFS gives a node a pool "tank" in a file, served by its own zfs-fuse. After a power loss it imports that pool.
func (r *room) startZFS(node string) {
	r.t.Helper()
	r.Shell(node, "PATH=/usr/local/bin:$PATH\n"+provision.ZFSScript) // not an older installedBinary
}

func TestAGuestLivesInPoolsOfZFS(t *testing.T) {
	r := open(t)
	r.Refused("n1", "storage add zfspool tank --pool tank --nodes n1,n2", "zfs")
	r.startZFS("n1")
	r.startZFS("n2")
	r.Must("n1", "storage add zfspool tank --pool tank --nodes n1,n2")
	g := r.Guest(143).WithSnapshots().On("n1") // on qcow2, which a pool does not have
	boot, l := g.MustAnswer(patience).BootID, g.Ledger()
	r.Must("n1", "vm disk move 143 virtio0 --delete --storage tank")
	l.MustGoOn(patience)
	r.Must("n1", "vm snapshot 143 before")
	r.Must("n1", "vm clone 143 144 --snapname before")
	r.Must("n1", "vm snapshot 143 after")
	r.Refused("n1", "vm rollback 143 before", "delete after first")
	l.MustGoOn(patience) // the guest was not ended for nothing
	r.Must("n1", "vm snapshots delete 143 after")
	r.Must("n1", "vm snapshots delete 143 before")
	if made := r.Must("n1", "storage content tank").out; !strings.Contains(made, "tank:vm-143-disk-0") || !strings.Contains(made, "tank:vm-144-disk-0") {
		t.Errorf("the pool has\n%s", made)
	}
	r.Must("n1", "vm destroy 144")
	if now := g.MustAnswer(patience).BootID; now != boot {
		t.Error("the guest booted again")
	}
	r.Must("n1", "vm disk move 143 virtio0 --delete --storage nas")
	l.MustBeWhole()
	r.Must("n1", "storage remove tank")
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
	r.AllWell()
	r.Eventually("n2 has its pool again", patience, func() error {
		if content := r.Sauh("n2", "storage content tank"); !strings.Contains(content.out, "tank:vm-100-disk-0") {
			return errors.New(content.String())
		}
		return nil
	})
}
